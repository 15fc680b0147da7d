//! A mixed group: two processes of this program and one SOFAJRaft process share a counter. A log
//! entry is an 8-byte big-endian integer, as written by Java's `ByteBuffer.putLong`. Run these in
//! three terminals, from the repository root:
//!
//! ```sh
//! cargo run --example java_member -- 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/mixed1
//! cargo run --example java_member -- 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/mixed2
//! tests/interop/counter.sh 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/mixed3
//! ```
//!
//! The last command needs a JDK and Maven. If you do not have them, run this program as the third
//! member too. Once the members are running, type a number in any terminal to add it to the
//! counter.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::io::stdin;
use std::time::Duration;

use jraft_core::rpc::{Access, UserClient, UserMessage};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{
    ApplyError, Entries, Node, RaftGroupService, Runtime, StateMachine, Status, Term,
};

struct Counter {
    total: i64,
}

impl StateMachine for Counter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.total += i64::from_be_bytes(entry.data()[..].try_into()?);
            entry.reply(self.total);
        }
        Ok(())
    }

    // Snapshots are exchanged between Rust and Java members, so both write the same files.
    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let total = self.total.to_be_bytes();
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("total", &total)?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.total = i64::from_be_bytes(snapshot.read("total")?[..].try_into()?);
        Ok(())
    }

    fn on_leader_start(&mut self, term: Term) {
        println!("leader of term {term}");
    }

    fn on_leader_stop(&mut self, reason: &Status) {
        println!("no longer leader: {reason}");
    }
}

/// The name of the RPC that adds to the counter. The request body is the number to add; the
/// response is the new total.
const ADD: &str = "demo.Add";

/// Sends the number in `line` to the leader, which may be a Rust or a Java member. As in SOFAJRaft,
/// only the leader accepts commands.
async fn add(node: &Node, client: &UserClient, line: &str) -> Result<i64, Box<dyn Error>> {
    let number: i64 = line.parse()?;
    let timeout = Duration::from_secs(10);
    let leader = node.wait_for_leader(timeout).await?;
    let request = UserMessage::new(ADD, number.to_be_bytes().to_vec());
    let response = client.invoke(leader.endpoint(), request, timeout).await?;
    Ok(i64::from_be_bytes(response.body[..].try_into()?))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, me, peers, data] = args.as_slice() else {
        return Err("arguments: ME PEERS DATA_DIR".into());
    };
    let runtime = Runtime::new()?;
    let service = RaftGroupService::builder("counter", me.as_str())
        .initial_conf(peers.as_str())
        .data_dir(data)
        .runtime(&runtime)
        .start(Counter { total: 0 })
        .await?;
    service.on_request(ADD, Access::Anyone, |node, request| async move {
        let total: i64 = node.propose(request.body).await?;
        Ok(UserMessage::new(ADD, total.to_be_bytes().to_vec()))
    })?;

    let client = runtime.user_client();
    for line in stdin().lines() {
        match add(service.node(), &client, line?.trim()).await {
            Ok(total) => println!("{total}"),
            Err(error) => println!("{error}"),
        }
    }
    service.shutdown().await?;
    Ok(())
}
