//! The episode in which faults last for longer than `replace-after`, and then end by themselves.
//!
//! The operator only reads the status. Afterwards, `converge` checks that every machine is still a
//! member, and that the replicas are spread over the zones again.

use std::time::Duration;

use jraft_cluster::Sharded;

use super::world::{Check, World};

#[derive(Clone, Debug)]
pub(super) enum LastingFault {
    Crash(usize),
    /// Messages are lost in one direction.
    OneWayLink {
        from: usize,
        to: usize,
    },
    /// The machine runs for a tenth of each second.
    Slow(usize),
    HungDisk(usize),
    /// These machines reach only each other.
    ZoneOutage(Vec<usize>),
}

impl<S: Sharded> World<S> {
    pub(super) fn lasting_faults(&mut self) -> Check {
        // A replica can be rebuilt only on a machine that has none.
        if self.members.len() == self.settings.replicas {
            self.join();
            self.converge()?;
        }
        let replace_after = Duration::from_secs(self.rng.within(10, 20));
        self.set_replace_after(Some(replace_after))?;
        self.limit_disks_at_random()?;

        let mut faults = Vec::new();
        for _ in 0..self.rng.choose(&[1, 2, 2, 3]) {
            let fault = self.random_fault();
            self.set_fault(&fault, /* is_active */ true);
            faults.push(fault);
            let seconds = self.rng.choose(&[0, 0, 15]);
            self.watch_status(seconds)?;
        }
        self.watch_status(replace_after.as_secs() + 15)?;
        for fault in faults {
            self.set_fault(&fault, /* is_active */ false);
        }
        self.converge()?;
        self.set_replace_after(None)
    }

    fn random_fault(&mut self) -> LastingFault {
        let node = self.rng.choose(&self.members);
        let mut others = self.members.clone();
        others.retain(|other| *other != node);
        match self.rng.below(5) {
            0 => LastingFault::Crash(node),
            1 => LastingFault::OneWayLink { from: node, to: self.rng.choose(&others) },
            2 => LastingFault::Slow(node),
            3 => LastingFault::HungDisk(node),
            _ => {
                others.retain(|other| self.zones > 0 && other % self.zones == node % self.zones);
                others.push(node);
                LastingFault::ZoneOutage(others)
            }
        }
    }

    pub(super) fn set_fault(&mut self, fault: &LastingFault, is_active: bool) {
        self.note(format_args!("{} {fault:?}", if is_active { "begin" } else { "end" }));
        match *fault {
            LastingFault::Crash(node) if is_active => self.crash(node),
            LastingFault::Crash(node) => self.start(node),
            LastingFault::OneWayLink { from, to } => {
                self.site.net.links.lock().set_cut(from, to, is_active)
            }
            LastingFault::Slow(node) if is_active => self.slow.push(node),
            LastingFault::Slow(node) => {
                self.slow.retain(|slow| *slow != node);
                self.site.executor.resume(node);
            }
            LastingFault::HungDisk(node) if is_active => {
                self.site.executor.stall_disk(node);
            }
            LastingFault::HungDisk(node) => self.site.executor.resume_disk(node),
            LastingFault::ZoneOutage(ref zone) => self.set_partition(zone, is_active),
        }
    }

    /// Reads and checks the status every few seconds.
    pub(super) fn watch_status(&mut self, seconds: u64) -> Check {
        let end = self.now() + Duration::from_secs(seconds);
        while self.now() < end {
            self.sleep_ms(1000, 4000)?;
            // The request fails if no machine responds, which is not a violation.
            drop(self.try_status()?);
        }
        Ok(())
    }
}
