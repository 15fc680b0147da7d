//! State machine callbacks that never return.

use std::sync::{Arc, Mutex};

use crate::status_watch::Lines;
use crate::support::{PEERS, block, blocking_runtime_with_log, number, quick, within};
use jraft_core::memory::Network;
use jraft_core::status::Role;
use jraft_core::storage::Term;
use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine};
use tokio::sync::oneshot;

/// The first leader blocks in `on_leader_start` until the test ends.
struct Stuck(Arc<Mutex<Option<oneshot::Receiver<()>>>>);

impl StateMachine for Stuck {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(1_i64));
        Ok(())
    }

    fn on_leader_start(&mut self, _: Term) {
        let end = self.0.lock().unwrap().take();
        if let Some(end) = end {
            block(end).unwrap_err();
        }
    }
}

#[test]
fn stalled_state_machine_is_reported_and_allows_transfer_and_shutdown() {
    within(async {
        let (lines, network) = (Lines::default(), Network::new());
        let log = slog::Logger::root(slog::Drain::fuse(lines.clone()), slog::o!());
        let runtime = blocking_runtime_with_log(log);
        let (_test, end) = oneshot::channel();
        let first = Arc::new(Mutex::new(Some(end)));
        let options = quick();
        let mut services = Vec::new();
        for me in PEERS {
            let builder = RaftGroupService::builder("g", me).initial_conf(PEERS.join(","));
            let builder = builder.runtime(&runtime).in_memory(&network).options(options.clone());
            services.push(builder.start(Stuck(Arc::clone(&first))).await.unwrap());
        }
        let mut watch = services[0].node().watch();
        let first = watch.until(|status| status.leader.is_some()).await.leader;
        let second = watch.until(|status| status.leader.is_some() && status.leader != first);
        let second = second.await.leader;
        let at = |peer| services.iter().position(|one| Some(one.node().id()) == peer).unwrap();
        let (first, second) = (at(first.as_ref()), at(second.as_ref()));
        let node = services[second].node();
        node.watch().until(|status| status.role == Role::Leader).await;
        assert_eq!(node.propose::<i64>(number(1)).await.unwrap(), 1);
        lines.until("method=on_leader_start elapsed_secs=5").await;
        services.swap_remove(first).shutdown().await;
        let given_up =
            "shutdown timed out waiting for the state machine blocked_in=on_leader_start";
        lines.until(given_up).await;
    });
}
