//! The samples of `docs/develop/upgrades.md`.

use super::*;

use jraft_core::{App, ApplyContext};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Account {
    balance: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    points: u64, // new in version 2
    #[serde(skip)]
    version: u32, // not encoded: `on_time` sets it before every command
}

#[derive(serde::Serialize, serde::Deserialize)]
enum Command {
    Add {
        amount: i64,
        #[serde(default, skip_serializing_if = "is_zero")]
        points: u64, // new in version 2
    },
    Reset, // new in version 2
}

fn is_zero(points: &u64) -> bool {
    *points == 0
}

impl App for Account {
    type Command = Command;
    type Reply = i64;
    const VERSION: u32 = 2;

    fn required_version(command: &Command) -> u32 {
        match command {
            Command::Add { points: 0, .. } => 1,
            Command::Add { .. } | Command::Reset => 2,
        }
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.version = context.version;
    }

    fn apply(&mut self, command: Command) -> i64 {
        match command {
            Command::Add { amount, points } => {
                self.balance += amount;
                self.points += points;
                // Since version 2, the balance cannot become negative.
                if self.version >= 2 {
                    self.balance = self.balance.max(0);
                }
            }
            Command::Reset => self.balance = 0,
        }
        self.balance
    }
}

#[tokio::test]
async fn second_version_accepts_new_field() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Account>(&runtime).await;
    assert_eq!(members[0].handle().propose(Command::Add { amount: 5, points: 7 }).await?, 5);
    assert_eq!(members[1].handle().propose(Command::Add { amount: -50, points: 0 }).await?, 0);
    assert_eq!(members[2].handle().read(|account| account.points).await?, 7);
    Ok(runtime.shutdown().await?)
}
