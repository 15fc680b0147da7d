//! Leader election without replicated state, like SOFAJRaft's `ElectionNode`. Run these in three
//! terminals, from the repository root, and then stop the leader:
//!
//! ```sh
//! PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
//! cargo run --example election -- 127.0.0.1:8081 $PEERS data/election1
//! cargo run --example election -- 127.0.0.1:8082 $PEERS data/election2
//! cargo run --example election -- 127.0.0.1:8083 $PEERS data/election3
//! ```
//!
//! A leader that was paused or partitioned learns late that it has been replaced. Send the term
//! with each action, so that the receiver can reject those of an earlier leader.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use anyhow::{Result, bail};
use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine, Status, Term};

struct LeaderListener;

impl StateMachine for LeaderListener {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        // There is no state to change, so only consume the entries.
        for _entry in entries {}
        Ok(())
    }

    fn on_leader_start(&mut self, term: Term) {
        println!("leader of term {term}");
    }

    fn on_leader_stop(&mut self, reason: &Status) {
        println!("no longer leader: {reason}");
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, me, peers, data] = args.as_slice() else {
        bail!("arguments: ME PEERS DATA_DIR");
    };
    let service = RaftGroupService::builder("election", me.as_str())
        .initial_conf(peers.as_str())
        .data_dir(data)
        .start(LeaderListener)
        .await?;

    tokio::select! {
        status = service.stopped() => bail!(status),
        // A graceful shutdown transfers leadership.
        _ = tokio::signal::ctrl_c() => Ok(service.shutdown().await?),
    }
}
