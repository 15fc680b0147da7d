//! Carries the group time of a single voter across a restart of its process.
//!
//! In a larger group, the other members do that. A single voter instead persists the group time at
//! which its machine booted. Until the machine boots again, that time plus the uptime is the group
//! time, whatever the wall clock shows. No clock measures the duration of a reboot, so the group
//! time is then initialized from the wall clock, as after a restart of all members.

use jraft_spi::env::{Boot, MonoTime};
use jraft_spi::storage::TimeAtBoot;

use super::group_clock::{GroupClock, time_at};
use crate::node_state::NodeState;

/// How far the persisted time may be behind, in microseconds. While the leader corrects the group
/// time, it persists it about every 20 s.
const MAX_LAG: i64 = 100_000;

impl NodeState {
    /// On a leader, persists the group time at boot if the stored one is too high or too low.
    pub(super) fn persist_time_at_boot(&mut self) {
        let Some(clock) = self.shared.time.clock else { return };
        let stored = self.shared.time.at_boot;
        let next = self.boot_of_single_voter().map(|boot| {
            let micros = clock.offset() - origin_micros(boot);
            // The stored time must never be ahead, or a restart would expire locks early.
            match stored.filter(|stored| stored.boot_id == boot.id) {
                Some(stored) if stored.micros > micros => {
                    TimeAtBoot { boot_id: boot.id, micros: micros - MAX_LAG }
                }
                Some(stored) if stored.micros >= micros - MAX_LAG => stored,
                _ => TimeAtBoot { boot_id: boot.id, micros },
            }
        });
        if next != stored {
            self.shared.time.at_boot = next;
            self.mark_membership_changed();
        }
    }

    /// Returns the clock that this node had before a restart, if its machine has not rebooted.
    pub(super) fn clock_from_boot(&self, now: MonoTime) -> Option<GroupClock> {
        let boot = self.boot_of_single_voter()?;
        let stored = self.shared.time.at_boot.filter(|stored| stored.boot_id == boot.id)?;
        let offset = stored.micros.saturating_add(origin_micros(boot));
        Some(GroupClock::new(self.term, time_at(offset, now), now))
    }

    fn boot_of_single_voter(&self) -> Option<Boot> {
        self.setup.boot.filter(|_| self.conf.is_stable() && self.conf.conf.peers().len() == 1)
    }
}

const fn origin_micros(boot: Boot) -> i64 {
    boot.uptime_at_origin.as_micros() as i64
}
