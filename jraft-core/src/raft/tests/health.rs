//! Health reports: the readiness of a node and the failure tolerance of its group.

use jraft_spi::{ConfigurationChange, NodeOptions};

use super::support::{Group, peer};
use crate::report::NodeReport;

impl Group {
    fn report(&self, i: usize) -> NodeReport {
        let mut report = NodeReport::for_test("a:1");
        self.state(i).add_to_report(self.now, self.members[i].applied, &mut report);
        report
    }

    /// Returns the failed readiness checks of node `i`.
    fn problems(&self, i: usize) -> Vec<String> {
        self.report(i).checks.into_iter().filter_map(|check| check.problem).collect()
    }

    /// Runs for a second, firing the timers of the leader (node 0) every 100 ms.
    fn tick_for_a_second(&mut self) {
        for _ in 0..10 {
            self.advance_ms(100);
            self.run_heartbeat_round(0);
        }
    }
}

/// A member that lost its data is excluded from the quorum until it is readmitted. If it were
/// reported as ready before that, a rolling restart would go on to stop the next member, and the
/// group would lose its quorum.
#[test]
fn wiped_member_is_not_ready_until_readmitted() {
    let mut options = NodeOptions::default();
    options.raft.readmit_after_data_loss = false;
    let mut group = Group::bootstrapped(3, options).with_assigned_directory_ids_and_leader();
    group.tick_for_a_second();
    assert_eq!(group.problems(2), [""; 0]);
    assert_eq!(group.report(0).failure_tolerance, Some(1));
    group.wipe(2);
    group.tick_for_a_second();
    assert_eq!(
        group.state(2).last_log(),
        group.state(0).last_log(),
        "the member must have caught up"
    );
    let problems = group.problems(2);
    assert!(
        problems.len() == 1 && problems[0].contains("excluded from the quorum"),
        "{problems:?}"
    );
    assert_eq!(group.report(0).failure_tolerance, Some(0));

    // An operator requests readmission with a change that replaces the member with itself.
    let _response = group.change(0, &ConfigurationChange::replace(peer(2), peer(2)));
    group.tick_for_a_second();
    assert_eq!(group.problems(2), [""; 0]);
    assert_eq!(group.report(0).failure_tolerance, Some(1));
}
