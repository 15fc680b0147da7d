//! Tests that a panic in a handler stops only its node.

use std::time::Duration;

use jraft_consensus::admission::Input;
use jraft_consensus::effect::SnapshotResponder;
use jraft_consensus::event::Event;
use jraft_consensus::ids::WriteId;
use jraft_spi::RaftError;
use tokio::sync::oneshot;

use crate::support::{Sum, in_virtual_time, runtime, sleep_ms};
use crate::{Error, RaftGroupService};

#[test]
fn invariant_violation_rejects_task_that_waits_for_hold() {
    in_virtual_time(async {
        let runtime = runtime();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
        let service = builder.runtime(&runtime).in_memory().start(Sum::default()).await.unwrap();
        let node = service.node();
        node.wait_for_leader(Duration::from_secs(10)).await.unwrap();

        let (sender, held) = oneshot::channel();
        let hold =
            Input::Hold(/* backup_id */ 1, Duration::from_secs(1), SnapshotResponder(sender));
        node.inner().inbox.send(hold);
        held.await.unwrap().unwrap();
        let proposal = node.propose::<()>(vec![1]);
        sleep_ms(10).await;

        // No write has this ID, so its handler panics.
        node.inner().inbox.send(Event::Durable(WriteId(u64::MAX)));
        let result = proposal.await;
        let Err(Error::Rejected(rejection)) = &result else { panic!("{result:?}") };
        assert!(rejection.status().is(RaftError::EINTERNAL), "{rejection}");
        assert!(node.status().error.is_some());
        service.shutdown().await.unwrap();
    });
}
