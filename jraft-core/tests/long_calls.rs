//! Methods of the application that do not return.

use std::sync::{Arc, Mutex, mpsc};

use crate::kit::fast::{fast_options, fast_runtime};
use crate::kit::{PEERS, in_real_time as within, number};
use crate::watching::Lines;
use jraft_core::memory::Network;
use jraft_core::status::Role;
use jraft_core::storage::Term;
use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine};

/// The first one that leads waits in `on_leader_start` until the test ends.
struct Stuck(Arc<Mutex<Option<mpsc::Receiver<()>>>>);

impl StateMachine for Stuck {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(1_i64));
        Ok(())
    }

    fn on_leader_start(&mut self, _: Term) {
        let end = self.0.lock().unwrap().take();
        if let Some(end) = end {
            end.recv().unwrap_err();
        }
    }
}

#[test]
fn a_leader_that_is_stuck_in_the_application_says_so_hands_over_and_can_be_shut_down() {
    within(async {
        let (lines, network) = (Lines::default(), Network::new());
        let log = slog::Logger::root(slog::Drain::fuse(lines.clone()), slog::o!());
        let (_threads, runtime) = fast_runtime(log);
        let (_test, end) = mpsc::channel();
        let first = Arc::new(Mutex::new(Some(end)));
        let options = fast_options();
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
        // After 5 s, or later on a busy machine.
        lines.until("the application has been in on_leader_start for").await;
        services.swap_remove(first).shutdown().await;
        let given_up =
            "waits no longer for the state machine; the application is in on_leader_start";
        lines.until(given_up).await;
    });
}
