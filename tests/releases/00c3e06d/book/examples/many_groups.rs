//! A group for each bank, created and destroyed at run time. The groups of a process share one port
//! and one data directory. Run these in three terminals, from the repository root:
//!
//! ```sh
//! cargo run --example many_groups -- 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/groups1
//! cargo run --example many_groups -- 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/groups2
//! cargo run --example many_groups -- 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/groups3
//! ```
//!
//! In any terminal, type `create north`, and then `north/alice 5` to add 5 to alice's account at
//! that bank. `list` prints the banks, and `destroy north` deletes one.
//!
//! `create` and `destroy` are sent to every process. They are idempotent, so repeat them if a
//! process was down. Do not reuse a name before `destroy` has succeeded.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::collections::BTreeMap;
use std::error::Error;
use std::io::stdin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use jraft_core::rpc::{Access, UserMessage};
use jraft_core::{
    App, AppHandle, Configuration, GroupId, RaftError, RaftGroupService, Runtime, Status,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
type Bank = RaftGroupService<AppHandle<Accounts>>;

/// The name of the request that creates or destroys a group. Its body is the typed line.
const MANAGE: &str = "example.ManageGroup";
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default, Serialize, Deserialize)]
struct Accounts(BTreeMap<String, i64>);

impl App for Accounts {
    type Command = (String, i64);
    type Reply = i64;

    fn apply(&mut self, (name, delta): (String, i64)) -> i64 {
        let balance = self.0.entry(name).or_default();
        *balance += delta;
        *balance
    }
}

/// The groups of this process.
struct Host {
    me: String,
    peers: Configuration,
    data: String,
    banks: Mutex<BTreeMap<GroupId, Bank>>,
}

impl Host {
    /// Starts a group from the data directory, or creates it there.
    async fn start(&self, runtime: &Runtime, group: GroupId) -> Result<(GroupId, Bank)> {
        let bank = RaftGroupService::builder(group.clone(), self.me.as_str())
            .runtime(runtime)
            .initial_conf(self.peers.clone())
            .shared_data_dir(&self.data)
            .start_app(Accounts::default())
            .await?;
        Ok((group, bank))
    }

    /// Executes `create GROUP` or `destroy GROUP` in this process.
    async fn manage(&self, runtime: &Runtime, line: &[u8]) -> Result<()> {
        let (command, group) = str::from_utf8(line)?.split_once(' ').ok_or("expected a group")?;
        let group: GroupId = group.parse()?;
        let mut banks = self.banks.lock().await;
        if command == "create" && !banks.contains_key(&group) {
            let (group, bank) = self.start(runtime, group).await?;
            banks.insert(group, bank);
        } else if command == "destroy"
            && let Some(bank) = banks.remove(&group)
        {
            bank.destroy().await?;
        }
        Ok(())
    }

    /// Executes a typed line, and returns the text to print.
    async fn execute(&self, runtime: &Runtime, line: &str) -> Result<String> {
        const USAGE: &str = "usage: create BANK | destroy BANK | list | BANK/NAME NUMBER";
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["list"] => {
                let banks = self.banks.lock().await;
                let names: Vec<String> = banks.keys().map(GroupId::to_string).collect();
                Ok(format!("banks: {}", names.join(" ")))
            }
            ["create" | "destroy", _] => {
                for peer in self.peers.peers() {
                    let request = UserMessage::new(MANAGE, line.to_owned());
                    runtime.user_client().invoke(peer.endpoint(), request, TIMEOUT).await?;
                }
                Ok("done".to_owned())
            }
            // The prefix of the key selects the group. Any member of the group accepts the command.
            [key, delta] => {
                let (group, name) = key.split_once('/').ok_or(USAGE)?;
                let group: GroupId = group.parse()?;
                let delta: i64 = delta.parse()?;
                let bank = self.find(&group).await.ok_or("no such bank")?;
                let balance = bank.propose((name.to_owned(), delta)).await?;
                Ok(format!("{key} has {balance}"))
            }
            _ => Err(USAGE.into()),
        }
    }

    /// Returns a clone of a group's handle, so that the caller does not hold the lock.
    async fn find(&self, group: &GroupId) -> Option<AppHandle<Accounts>> {
        let banks = self.banks.lock().await;
        banks.get(group).map(|bank| bank.handle().clone())
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, me, peers, data] = args.as_slice() else {
        return Err("arguments: ME PEERS DATA_DIR".into());
    };
    let host = Arc::new(Host {
        me: me.clone(),
        peers: peers.parse()?,
        data: data.clone(),
        banks: Mutex::default(),
    });
    let runtime = Runtime::new()?;

    // Start the stored groups concurrently, so that they share their fsyncs.
    let stored = runtime.stored_groups(&host.data).await?;
    let banks = try_join_all(stored.into_iter().map(|group| host.start(&runtime, group))).await?;
    host.banks.lock().await.extend(banks);

    // The handler and the port belong to the runtime, so they also work without any group.
    let shared_host = Arc::clone(&host);
    runtime.on_request(MANAGE, Access::Member, move |runtime, request| {
        let host = Arc::clone(&shared_host);
        async move {
            match host.manage(&runtime, &request.body).await {
                Ok(()) => Ok(UserMessage::new(MANAGE, "")),
                Err(error) => Err(Status::new(RaftError::EINVAL, error.to_string())),
            }
        }
    })?;
    runtime.listen(host.me.as_str()).await?;

    for line in stdin().lines() {
        match host.execute(&runtime, line?.trim()).await {
            Ok(text) => println!("{text}"),
            Err(error) => println!("{error}"),
        }
    }
    runtime.shutdown().await?;
    Ok(())
}
