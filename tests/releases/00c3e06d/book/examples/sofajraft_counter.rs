//! SOFAJRaft's counter example, class by class: a state machine with snapshots, tasks with
//! closures, request processors, and a client that finds the leader with a `RouteTable`. Run these
//! in four terminals, from the repository root:
//!
//! ```sh
//! PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
//! cargo run --example sofajraft_counter -- server data/sofa1 127.0.0.1:8081 $PEERS
//! cargo run --example sofajraft_counter -- server data/sofa2 127.0.0.1:8082 $PEERS
//! cargo run --example sofajraft_counter -- server data/sofa3 127.0.0.1:8083 $PEERS
//! cargo run --example sofajraft_counter -- client $PEERS 5
//! ```
//!
//! The client adds 5, and then reads the value. Requests and responses are 8-byte big-endian
//! integers, in place of Java's Hessian objects. A copy of this program needs the crate `anyhow`,
//! and tokio's feature `signal`.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use jraft_core::admin::{CliService, RouteTable};
use jraft_core::rpc::{Access, Replier, UserMessage, UserProcessor, UserRequest};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::task::{Outcome, Task};
use jraft_core::{
    ApplyError, Configuration, Entries, GroupId, Node, NodeOptions, RaftError, RaftGroupService,
    Runtime, StateMachine, Status, Term,
};

const GROUP: &str = "counter";
const INCREMENT_AND_GET: &str = "IncrementAndGetRequest";
const GET_VALUE: &str = "GetValueRequest";
const TIMEOUT: Duration = Duration::from_secs(10);

/// `CounterStateMachine`. The library owns it, so it shares its value with the request handlers.
struct CounterStateMachine {
    value: Arc<AtomicI64>,
}

impl StateMachine for CounterStateMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            let delta = i64::from_be_bytes(entry.data()[..].try_into()?);
            let value = self.value.fetch_add(delta, Ordering::SeqCst).wrapping_add(delta);
            // In place of `iter.done()`: the library passes the reply to the task's closure.
            entry.reply(value);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        // The closure runs on another thread, while further entries are applied.
        let value = self.value.load(Ordering::SeqCst).to_be_bytes();
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("data", &value)?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let value = i64::from_be_bytes(snapshot.read("data")?[..].try_into()?);
        self.value.store(value, Ordering::SeqCst);
        Ok(())
    }

    fn on_leader_start(&mut self, term: Term) {
        println!("leader of term {term}");
    }
}

/// `IncrementAndGetRequestProcessor`, with `CounterClosure`.
struct IncrementAndGetProcessor {
    node: Node,
}

impl UserProcessor for IncrementAndGetProcessor {
    fn request_name(&self) -> &str {
        INCREMENT_AND_GET
    }

    fn access(&self) -> Access {
        Access::Anyone
    }

    fn handle(&self, request: UserRequest, replier: Replier) {
        // An entry that cannot be applied would halt every member, so check it first.
        if request.body.len() != 8 {
            replier.send(Err(Status::new(RaftError::EINVAL, "expected 8 bytes")));
            return;
        }
        let task = Task::new(request.body).done(move |outcome| match outcome {
            Outcome::Committed(mut committed) => {
                replier.send(Ok(value_response(committed.reply.take().unwrap_or_default())));
            }
            // For example on a follower. The client may retry.
            Outcome::Rejected(rejection) => replier.send(Err(rejection.into())),
            // The increment may still commit, so a retry could apply it twice.
            Outcome::Unknown(status) => {
                replier.send(Err(Status::new(RaftError::ETIMEDOUT, status.message())));
            }
        });
        if let Err(rejected) = self.node.apply(task) {
            rejected.run_callback();
        }
    }
}

fn value_response(value: i64) -> UserMessage {
    UserMessage::new("ValueResponse", value.to_be_bytes().to_vec())
}

/// `CounterServer`.
async fn serve(data: &str, me: &str, peers: &str) -> Result<()> {
    let mut options = NodeOptions::default();
    options.election_timeout_ms = 1000;
    options.snapshot_interval_secs = 30;
    let value = Arc::new(AtomicI64::new(0));
    let service = RaftGroupService::builder(GROUP, me)
        .initial_conf(peers)
        .data_dir(data)
        .options(options)
        .user_processor(|node| IncrementAndGetProcessor { node: node.clone() })
        .start(CounterStateMachine { value: Arc::clone(&value) })
        .await?;
    // `GetValueRequestProcessor`, in the shorter form of an async handler.
    service.on_request(GET_VALUE, Access::Anyone, move |node, _request| {
        let value = Arc::clone(&value);
        async move {
            node.read_index().await?;
            Ok(value_response(value.load(Ordering::SeqCst)))
        }
    })?;
    println!("ready");
    tokio::select! {
        status = service.stopped() => bail!(status),
        _ = tokio::signal::ctrl_c() => Ok(service.shutdown().await?),
    }
}

/// `CounterClient`.
async fn call(peers: &str, delta: i64) -> Result<()> {
    let runtime = Runtime::new()?;
    let cli = CliService::new(&runtime);
    let client = runtime.user_client();

    let group: GroupId = GROUP.parse()?;
    let conf: Configuration = peers.parse()?;
    cli.wait_for_leader(&group, &conf, TIMEOUT).await?;
    let routes = RouteTable::new();
    routes.update_configuration(&group, conf);

    let increment = UserMessage::new(INCREMENT_AND_GET, delta.to_be_bytes().to_vec());
    for request in [increment, UserMessage::new(GET_VALUE, "")] {
        let leader = match routes.select_leader(&group) {
            Some(leader) => leader,
            None => routes.refresh_leader(&cli, &group).await?,
        };
        let name = request.name.clone();
        let response = client.invoke(leader.endpoint(), request, TIMEOUT).await?;
        println!("{name}: {}", i64::from_be_bytes(response.body[..].try_into()?));
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["server", data, me, peers] => serve(data, me, peers).await,
        ["client", peers, delta] => call(peers, delta.parse()?).await,
        _ => bail!("arguments: server DATA_DIR ME PEERS, or client PEERS DELTA"),
    }
}
