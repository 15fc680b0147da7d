use std::time::Duration;

use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine};

struct Counter(i64);

impl StateMachine for Counter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            let delta = i64::from_be_bytes(entry.data()[..].try_into()?);
            self.0 = self.0.saturating_add(delta);
            entry.reply(self.0);
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let service = RaftGroupService::builder("counter", "127.0.0.1:8081")
        .initial_conf("127.0.0.1:8081")
        .data_dir("data/bytes")
        .start(Counter(0))
        .await?;
    let node = service.node();
    node.wait_for_leader(Duration::from_secs(5)).await?;
    let total: i64 = node.propose(5_i64.to_be_bytes().to_vec()).await?;
    println!("total: {total}");
    Ok(service.shutdown().await?)
}
