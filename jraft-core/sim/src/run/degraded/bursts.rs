//! Callers that arrive in bursts. The limit on pending commands must end with the overload that has
//! caused it, and must spare the callers that have not caused it.

use std::time::Duration;

use super::{CAPACITY, Phase, SECOND, THINK_TIME};
use crate::workload::steady::{Caller, Ending, SteadyLoad};

const BURST_LEN: usize = 100;
/// A chunk of an import keeps the group busy for 2.5 s.
const CHUNK_LEN: usize = CAPACITY as usize * 5 / 2;

impl Phase<'_> {
    /// Checks that a mostly idle group sheds nothing, from two seconds after an overload.
    pub(super) fn check_bursts(&self) {
        let load = SteadyLoad::new(&self.world.groups[0], /* padding */ 0);
        let members = [self.leader, self.follower(2)].map(Caller::Member);
        let callers = [&members[..], &[self.client()]].concat();

        let overload_end = self.now() + 3 * SECOND;
        self.set_command_time(Some(SECOND / 20));
        for caller in &callers {
            load.start_open_loop(caller.clone(), THINK_TIME, overload_end);
        }
        self.run_until(overload_end);
        self.set_command_time(None);
        if !load.ended.lock().iter().any(|call| call.ending == Ending::Rejected) {
            self.fail("the slow commands have not overloaded the group");
        }

        // The leader's queue is never empty for long.
        let until = overload_end + 5 * SECOND;
        load.start_open_loop(Caller::Member(self.leader), THINK_TIME, until);
        for caller in callers {
            load.start_bursts(caller, BURST_LEN, Duration::from_secs(1), until);
        }
        self.run_until(until + SECOND);
        self.check_all_succeeded(&load, overload_end + 2 * SECOND);
    }

    /// Checks that the callers that offer less than their share are all served.
    pub(super) fn check_import(&self) {
        let load = SteadyLoad::new(&self.world.groups[0], /* padding */ 0);
        let until = self.now() + 9 * SECOND;
        self.set_command_time(Some(SECOND / CAPACITY));
        load.start_bursts(Caller::Member(self.follower(2)), CHUNK_LEN, Duration::ZERO, until);
        for caller in [Caller::Member(self.leader), self.client()] {
            load.start_open_loop(caller, THINK_TIME * 2, until);
        }
        self.run_until(until + 5 * SECOND);
        self.check_all_succeeded(&load, /* since */ 0);
        self.set_command_time(None);
    }
}
