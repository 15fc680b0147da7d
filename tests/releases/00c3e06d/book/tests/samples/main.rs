//! The Rust samples of the book, with the code that they need to compile and run.
//!
//! The pages have no hidden lines, so that they read well in a repository browser. Instead,
//! `tests/tidy/book.rs` checks that each sample also appears in a source file, usually one of
//! these.
#![allow(dead_code, reason = "the samples that need fixed ports or files are only compiled")]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    clippy::use_self,
    unused_qualifications,
    reason = "samples are written like the code of an application"
)]

mod async_code;
#[path = "../../examples/bank.rs"]
mod bank;
mod clients;
mod commands;
mod database;
mod determinism;
mod effects;
mod extending;
mod in_memory;
mod many_groups;
mod members;
mod operating;
mod options;
mod reading;
mod sharding;
mod snapshots;
mod sofajraft;
mod testing;
mod threads;
mod time;
mod upgrades;

use std::time::Duration;

use jraft_core::memory::Network;
use jraft_core::{App, AppHandle, RaftGroupBuilder, RaftGroupService, Runtime};

type TestResult = Result<(), Box<dyn std::error::Error>>;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }
}

async fn start_three<A: App + Default>(runtime: &Runtime) -> Vec<RaftGroupService<AppHandle<A>>> {
    let mut members = Vec::new();
    for address in ["a:1", "b:1", "c:1"] {
        let builder = RaftGroupService::builder("demo", address)
            .initial_conf("a:1,b:1,c:1")
            .runtime(runtime)
            .in_memory();
        members.push(builder.start_app(A::default()).await.expect("the node must start"));
    }
    members
}
