//! Four groups per process, sharing one port. Each group elects its own leader, which spreads the
//! load. Run these in three terminals, from the repository root:
//!
//! ```sh
//! cargo run --example many_groups -- 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/groups1
//! cargo run --example many_groups -- 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/groups2
//! cargo run --example many_groups -- 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/groups3
//! ```
//!
//! Type `alice 5` in any terminal to add 5 to alice's account. `alice 0` prints the balance.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::{collections::BTreeMap, env::args, error::Error, io::stdin, path::Path};

use jraft_core::{App, RaftGroupService, Runtime};
use serde::{Deserialize, Serialize};

/// The number of groups. It determines which group owns an account, so it must be the same in all
/// processes and must never change.
const GROUPS: usize = 4;

#[derive(Default, Serialize, Deserialize)]
struct Accounts(BTreeMap<String, i64>);

impl App for Accounts {
    type Cmd = (String, i64);
    type Out = i64;

    fn apply(&mut self, (name, delta): (String, i64)) -> i64 {
        let balance = self.0.entry(name).or_default();
        *balance += delta;
        *balance
    }
}

/// Returns the index of the group that owns the account.
fn group_index(name: &str) -> usize {
    name.bytes().map(usize::from).sum::<usize>() % GROUPS
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, me, peers, data] =
        args().collect::<Vec<_>>().try_into().map_err(|_| "arguments: ME PEERS DATA_DIR")?;
    // Groups on one runtime share event loops, connections and ports. Each group needs its own data
    // directory.
    let runtime = Runtime::new()?;
    let mut groups = Vec::new();
    for number in 0..GROUPS {
        let group = format!("accounts{number}");
        let data = Path::new(&data).join(&group);
        let builder = RaftGroupService::builder(group, me.as_str()).initial_conf(peers.as_str());
        let builder = builder.runtime(&runtime).data_dir(data);
        groups.push(builder.start_app(Accounts::default()).await?);
    }
    for line in stdin().lines() {
        let line = line?;
        let Some((name, Ok(delta))) =
            line.split_once(' ').map(|(name, delta)| (name, delta.parse()))
        else {
            println!("usage: NAME NUMBER");
            continue;
        };
        let group = &groups[group_index(name)];
        match group.handle().propose((name.to_owned(), delta)).await {
            Ok(balance) => println!("{name} has {balance} in {}", group.node().group()),
            Err(error) => println!("{error}"),
        }
    }
    runtime.shutdown().await;
    Ok(())
}
