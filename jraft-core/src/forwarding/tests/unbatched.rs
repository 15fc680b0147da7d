//! Tests of forwarding to and from members without batches.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Term;

use super::faults::{Fault, Group, lossy};
use crate::app::tests::in_virtual_time;
use crate::forwarding::envelope::ForwardId;
use crate::forwarding::leader::Fences;
use crate::harness::sleep_ms;

#[test]
fn commands_apply_once_through_leader_without_batches() {
    in_virtual_time(async {
        let group = Group::start(|_| {}).await;
        group.follower().raw().emulate_old_leaders();
        let mut lossy = lossy();
        group.inject(
            move |name| if name == "jraft.Batch" { Fault::NoProcessor } else { lossy(name) },
        );
        let proposals: Vec<_> = (0..200).map(|number| group.follower().propose(number)).collect();
        for proposal in proposals {
            proposal.await.unwrap();
        }
        let mut applied = group.applied().await;
        applied.sort_unstable();
        assert_eq!(applied, Vec::from_iter(0..200));
        assert_eq!(group.request_count("jraft.Batch"), 1, "the sender must remember the rejection");
    });
}

/// Another process can briefly receive the requests for the leader, for example through a stale DNS
/// record.
#[test]
fn spurious_rejection_of_batches_does_not_mix_fences() {
    in_virtual_time(async {
        let group = Group::start(|_| {}).await;
        group.follower().raw().emulate_old_leaders();
        let mut faults = [Fault::DeliverLate(500), Fault::NoProcessor].into_iter();
        group.inject(move |_| faults.next().unwrap_or(Fault::None));
        assert_eq!(group.follower().propose(1).await.unwrap(), 1);
        sleep_ms(1000).await;
        assert_eq!(group.applied().await, [1]);
    });
}

/// A fence is a request that invalidates the commands that its sender forwarded earlier (see
/// `fences.rs`). `origin` identifies the sender, and each of its fences starts a new epoch.
#[test]
#[expect(clippy::disallowed_methods, reason = "the other caller needs a thread of its own")]
fn no_command_is_admitted_after_its_fence() {
    let sender = |origin, epoch| ForwardId { origin, number: epoch };
    let fences = Arc::new(Fences::default());
    let (admitted_tx, admitted_rx) = std::sync::mpsc::channel();
    let shared_fences = Arc::clone(&fences);
    let send_fence = move || {
        std::thread::spawn(move || {
            drop(shared_fences.admit(Term(1), sender(7, 1), /* is_fence */ true).unwrap());
            admitted_tx.send(()).unwrap();
        })
    };
    let permit = fences.admit(Term(1), sender(7, 0), /* is_fence */ false).unwrap();
    let fence_thread = permit.run(|| {
        let fence_thread = send_fence();
        // The fence must wait until the admitted command has been queued.
        admitted_rx.recv_timeout(Duration::from_millis(100)).unwrap_err();
        fence_thread
    });
    fence_thread.join().unwrap();
    let is_admitted = |term, id| fences.admit(Term(term), id, /* is_fence */ false).is_ok();
    assert!(!is_admitted(1, sender(7, 0)), "a command of an earlier epoch must be rejected");
    assert!(
        is_admitted(1, sender(7, 1)) && is_admitted(1, sender(8, 0)),
        "a later epoch and another origin must be admitted"
    );
    assert!(
        is_admitted(2, sender(7, 0)) && !is_admitted(1, sender(8, 0)),
        "a new term must discard the fences and reject earlier terms"
    );
}

#[test]
fn spurious_rejection_keeps_call_order_once_version_4_is_recorded() {
    in_virtual_time(async {
        let group = Group::start(|_| {}).await;
        let mut faults = [Fault::NoProcessor, Fault::NotSent].into_iter();
        group.inject(move |_| faults.next().unwrap_or(Fault::None));
        let proposals: Vec<_> = (0..4).map(|number| group.follower().propose(number)).collect();
        for proposal in proposals {
            proposal.await.unwrap();
        }
        assert_eq!(group.applied().await, [0, 1, 2, 3]);
    });
}
