//! State machine callbacks that never return.

use std::sync::{Arc, Mutex};

use crate::status_watch::LogLines;
use crate::support::{
    PEERS, block, blocking_runtime_with_log, encode_number, in_virtual_time, test_options,
};
use jraft_core::status::Role;
use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine, Term};
use tokio::sync::oneshot;

/// Blocks in `on_leader_start` until the test ends. The members share one receiver, and only the
/// member that takes it blocks. That member is the first leader.
struct StalledMachine(Arc<Mutex<Option<oneshot::Receiver<()>>>>);

impl StateMachine for StalledMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(1_i64));
        Ok(())
    }

    fn on_leader_start(&mut self, _: Term) {
        let test_end = self.0.lock().unwrap().take();
        if let Some(test_end) = test_end {
            block(test_end).unwrap_err();
        }
    }
}

#[test]
fn leader_with_stalled_state_machine_transfers_leadership_and_shuts_down() {
    in_virtual_time(async {
        let lines = LogLines::default();
        let log = slog::Logger::root(slog::Drain::fuse(lines.clone()), slog::o!());
        // In this runtime, a state machine can block (with `block`) while virtual time advances.
        let runtime = blocking_runtime_with_log(log);
        let (_test_running, test_end) = oneshot::channel();
        let receiver = Arc::new(Mutex::new(Some(test_end)));
        let options = test_options();
        let mut services = Vec::new();
        for address in PEERS {
            let builder = RaftGroupService::builder("g", address).initial_conf(PEERS.join(","));
            let builder = builder.runtime(&runtime).in_memory().options(options.clone());
            services.push(builder.start(StalledMachine(Arc::clone(&receiver))).await.unwrap());
        }
        let mut watch = services[0].node().watch();
        let first = watch.until(|status| status.leader.is_some()).await.unwrap().leader;
        let second = watch.until(|status| status.leader.is_some() && status.leader != first);
        let second = second.await.unwrap().leader;
        let position_of_peer =
            |peer| services.iter().position(|service| Some(service.node().id()) == peer).unwrap();
        let (first, second) = (position_of_peer(first.as_ref()), position_of_peer(second.as_ref()));
        let node = services[second].node();
        node.watch().until(|status| status.role == Role::Leader).await.unwrap();
        assert_eq!(node.propose::<i64>(encode_number(1)).await.unwrap(), 1);
        lines.wait_for("is blocking all applies").await;
        lines.wait_for("duration_ms=5").await;
        lines.wait_for("method=on_leader_start").await;
        let error = services.swap_remove(first).shutdown().await.unwrap_err();
        assert!(error.message().contains("blocked in on_leader_start"), "{error}");
        lines.wait_for("shutdown timed out").await;
    });
}
