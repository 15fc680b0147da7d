//! ReadIndex and lease reads wait until the state machine has applied the read index.

use crate::support::{
    PEERS, Sum, TEST_TIMEOUT, block, blocking_runtime, encode_number, in_virtual_time, runtime,
    sleep_ms, test_options,
};
use jraft_core::option::ReadOnlyOption;
use jraft_core::{
    ApplyError, Entries, LogIndex, Node, RaftGroupService, Rejection, Runtime, StateMachine,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// A state machine that waits for a signal before each entry. On `true` it applies the entry, and
/// on `false` it returns an error.
struct SignalledMachine(UnboundedReceiver<bool>);

impl StateMachine for SignalledMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for _ in entries {
            if !block(self.0.recv()).unwrap_or(true) {
                return Err(ApplyError::new("injected failure"));
            }
        }
        Ok(())
    }
}

/// Starts a single-voter group with an entry that is committed but not applied. `max_lag` sets
/// `max_read_index_lag`, where -1 means unlimited. Sending `true` on the returned channel applies
/// the entry.
async fn start_with_unapplied_entry(
    max_lag: i64,
) -> (Runtime, RaftGroupService, UnboundedSender<bool>) {
    let (runtime, (resume, signals)) = (blocking_runtime(), unbounded_channel());
    let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
    let builder = builder.in_memory();
    let builder = builder.configure(move |options| options.raft.max_read_index_lag = max_lag);
    let service = builder.start(SignalledMachine(signals)).await.unwrap();
    service.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
    drop(service.node().propose::<()>(encode_number(1)));
    service.node().watch().until(|status| status.committed == LogIndex(2)).await.unwrap();
    (runtime, service, resume)
}

// SOFAJRaft: ReadOnlyServiceTest.testAddRequestOnResponsePending,
// ReadOnlyServiceTest.testAddRequestOnResponseSuccess, ReadOnlyServiceTest.testOnApplied
#[test]
fn read_waits_until_its_index_is_applied() {
    in_virtual_time(async {
        let (runtime, service, resume) = start_with_unapplied_entry(-1).await;
        let mut read = service.node().read_index();
        tokio::select! {
            biased;
            index = &mut read => panic!("the read must wait until {index:?} is applied"),
            () = sleep_ms(100) => {}
        }
        resume.send(true).unwrap();
        assert_eq!(read.await.unwrap(), LogIndex(2));
        // The read index is already applied, so this read does not wait.
        assert_eq!(service.node().read_index().await.unwrap(), LogIndex(2));
        runtime.shutdown().await.unwrap();
    });
}

// SOFAJRaft: NodeTest.testReadIndexTimeout
#[test]
fn read_times_out_if_apply_stalls() {
    in_virtual_time(async {
        let (runtime, service, resume) = start_with_unapplied_entry(-1).await;
        let reason = service.node().read_index().await.unwrap_err();
        assert!(matches!(&reason, Rejection::Timeout(_)), "{reason}");
        let expected = "read-index request timeout: applied index 1 has not reached read index 2;";
        assert!(reason.status().message().starts_with(expected), "{reason}");
        resume.send(true).unwrap();
        runtime.shutdown().await.unwrap();
    });
}

impl jraft_core::sim::ForwardingStateMachine for SignalledMachine {}

#[test]
fn local_read_times_out_if_apply_stalls() {
    in_virtual_time(async {
        let (runtime, (resume, signals)) = (blocking_runtime(), unbounded_channel());
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let builder = builder.in_memory();
        let service = builder.start_raw(SignalledMachine(signals)).await.unwrap();
        service.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
        let _proposal = service.handle().propose(encode_number(1));
        sleep_ms(5000).await;
        let result = service.handle().read_local(|| ()).await;
        assert!(matches!(result, Err(Rejection::Timeout(_))), "{result:?}");
        drop(resume);
        service.handle().read_local(|| ()).await.unwrap();
        runtime.shutdown().await.unwrap();
    });
}

// SOFAJRaft: NodeTest.testRollbackStateMachineWithReadIndex_Issue317
#[test]
fn read_fails_when_state_machine_fails() {
    in_virtual_time(async {
        let (runtime, service, resume) = start_with_unapplied_entry(-1).await;
        let read = service.node().read_index();
        sleep_ms(50).await;
        resume.send(false).unwrap();
        let reason = read.await.unwrap_err();
        assert!(reason.to_string().contains("injected failure"), "{reason}");
        let reason = service.node().read_index().await.unwrap_err();
        assert!(reason.to_string().contains("halted at entry 2: injected failure"), "{reason}");
        runtime.shutdown().await.unwrap();
    });
}

#[test]
fn lagging_node_rejects_reads() {
    in_virtual_time(async {
        let (runtime, service, resume) = start_with_unapplied_entry(0).await;
        let reason = service.node().read_index().await.unwrap_err();
        assert!(reason.to_string().contains("over maxReadIndexLag"), "{reason}");
        resume.send(true).unwrap();
        service.node().watch().until(|status| status.applied == LogIndex(2)).await.unwrap();
        assert_eq!(service.node().read_index().await.unwrap(), LogIndex(2));
        runtime.shutdown().await.unwrap();
    });
}

/// Runs 20 rounds, each of which proposes ten additions and then reads on one of the nodes.
async fn add_and_read(nodes: &[Node], leader: &Node, worker: usize) {
    for round in 0..20 {
        let proposals: Vec<_> = (0..10).map(|_| leader.propose::<i64>(encode_number(1))).collect();
        for proposal in proposals {
            proposal.await.unwrap();
        }
        let acknowledged = leader.status().committed;
        let reader = &nodes[(worker + round) % nodes.len()];
        let index = reader.read_index().await.unwrap();
        assert!(index >= acknowledged && reader.status().applied >= index, "{reader:?}: {index}");
    }
}

/// Returns whether a read on `node` succeeds on its first poll, as a lease read does.
async fn read_succeeds_immediately(node: &Node) -> bool {
    tokio::select! {
        biased;
        index = node.read_index() => index.is_ok(),
        () = std::future::ready(()) => false,
    }
}

// SOFAJRaft: NodeTest.testReadIndexChaos
#[test]
fn voters_and_learners_read_during_writes() {
    read_on_every_node(ReadOnlyOption::Safe);
}

#[test]
fn voters_and_learners_read_with_leader_lease() {
    read_on_every_node(ReadOnlyOption::LeaseBased);
}

fn read_on_every_node(option: ReadOnlyOption) {
    in_virtual_time(async {
        let runtime = runtime();
        let mut services = Vec::new();
        for address in [&PEERS[..], &["d:1"]].concat() {
            let builder = RaftGroupService::builder("reads", address).runtime(&runtime);
            let builder = builder.initial_conf("a:1,b:1,c:1,d:1/learner").options(test_options());
            let builder = builder.configure(move |options| {
                options.raft.read_only_options = option;
                // With leases, a newly started member votes only after a full election timeout.
                options.election_timeout_ms = 1000;
            });
            services.push(builder.in_memory().start(Sum::default()).await.unwrap());
        }
        let nodes: Vec<Node> = services.iter().map(|service| service.node().clone()).collect();
        for node in &nodes {
            node.wait_for_leader(TEST_TIMEOUT).await.unwrap();
        }
        let leader = nodes.iter().find(|node| node.is_leader()).unwrap().clone();
        let work = |worker| add_and_read(&nodes, &leader, worker);
        tokio::join!(work(0), work(1), work(2), work(3), work(4));
        // 5 workers x 20 rounds x 10 increments = 1000. Adding 0 returns the sum.
        assert_eq!(leader.propose::<i64>(encode_number(0)).await.unwrap(), 1000);
        if option == ReadOnlyOption::LeaseBased {
            while !read_succeeds_immediately(&leader).await {
                sleep_ms(10).await;
            }
        }
        runtime.shutdown().await.unwrap();
    });
}
