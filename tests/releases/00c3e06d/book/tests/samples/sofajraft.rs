//! The samples of `docs/reference/sofajraft.md`.

use super::*;

use jraft_core::memory::Network;
use jraft_core::task::{Outcome, Task};
use jraft_core::{ApplyError, Entries, RaftGroupService, Runtime, StateMachine};

struct Counter(i64);

impl StateMachine for Counter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.0 += i64::from_be_bytes(entry.data()[..].try_into()?);
            entry.reply(self.0);
        }
        Ok(())
    }
}

#[tokio::test]
async fn task_closure_receives_the_reply() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let builder = RaftGroupService::builder("counter", "a:1").initial_conf("a:1").runtime(&runtime);
    let service = builder.in_memory().start(Counter(0)).await?;
    service.node().wait_for_leader(std::time::Duration::from_secs(10)).await?;
    let (sender, receiver) = std::sync::mpsc::channel();
    let task = Task::new(5_i64.to_be_bytes().to_vec()).done(move |outcome| {
        let Outcome::Committed(mut committed) = outcome else { panic!("{:?}", outcome.status()) };
        sender.send(committed.reply.take::<i64>()).expect("the receiver must be alive");
    });
    service.node().apply(task)?;
    assert_eq!(receiver.recv()?, Some(5));
    Ok(runtime.shutdown().await?)
}

async fn start_with_grpc(builder: RaftGroupBuilder, machine: Counter) -> TestResult {
    let mut options = jraft_core::NodeOptions::default();
    options.runtime.rpc_protocol = jraft_core::option::RpcProtocol::Grpc;
    let service = builder.options(options).start(machine).await?;
    Ok(service.shutdown().await?)
}
