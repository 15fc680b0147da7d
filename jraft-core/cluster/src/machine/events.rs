//! Logs each change of the cluster once, however many groups it affects.
//!
//! A machine compares what it observes with what it observed a second earlier. It keeps the latest
//! lines in memory, for the status page.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jraft_core::members::Endpoint;

use super::host::Host;
use super::probes::readiness_problem;
use crate::links::BrokenLinks;
use crate::placement::{Group, Placement};
use crate::protocol::{Event, Report};

const OBSERVATION_INTERVAL: Duration = Duration::from_secs(1);
const MAX_EVENTS: usize = 30;
/// How often a broken link must be observed. The machines do not notice a return at one instant.
const LINK_OBSERVATIONS: u32 = 4;

/// What was last logged about the cluster.
struct EventLog<'a> {
    host: &'a Host,
    placement: Arc<Placement>,
    /// The last report of each machine. It stays while the machine is down.
    reports: BTreeMap<Endpoint, Arc<Report>>,
    unreachable: BTreeSet<Endpoint>,
    /// For how many observations some links between other machines have been broken.
    broken_links_count: u32,
    outages: BTreeSet<Group>,
    /// The machines whose replicas are being rebuilt.
    replaced: BTreeSet<Endpoint>,
    is_moving: bool,
    is_serving: bool,
}

pub(super) async fn log_changes(host: &Host) -> ! {
    let mut log = EventLog {
        host,
        placement: host.wait_until(|_| true).await,
        reports: BTreeMap::new(),
        unreachable: BTreeSet::new(),
        broken_links_count: 0,
        outages: BTreeSet::new(),
        replaced: BTreeSet::new(),
        is_moving: false,
        is_serving: false,
    };
    loop {
        if let Some(placement) = host.directory.placement.get() {
            let old = std::mem::replace(&mut log.placement, placement);
            log.compare_placement(&old);
            log.compare_machines();
            log.compare_links();
            log.compare_outages();
            log.compare_moves(&old);
            log.compare_readiness();
        }
        host.env.sleep(OBSERVATION_INTERVAL).await;
    }
}

impl EventLog<'_> {
    fn compare_placement(&self, old: &Placement) {
        let new = &self.placement;
        if new.recoveries.len() > old.recoveries.len() && old.pending_mapping.is_none() {
            self.warn("an operator has recovered the cluster".into());
        }
        for (address, machine) in &new.machines {
            match old.machines.get(address) {
                None => self.info(format!("machine {address} has joined")),
                Some(before) if machine.is_draining && !before.is_draining => {
                    self.info(format!("machine {address} is being drained"));
                }
                Some(_) => {}
            }
        }
        for address in old.machines.keys().filter(|address| !new.machines.contains_key(address)) {
            let reason = if new.has_drained(address) { "drained" } else { "declared lost" };
            self.info(format!("machine {address} was {reason}, and has left the cluster"));
        }
        let active = new.app_versions.active;
        if active > old.app_versions.active && old.app_versions.active > 0 {
            self.info(format!("version {active} of the application is active"));
        }
    }

    fn compare_machines(&mut self) {
        for (address, error) in self.host.directory.unreachable() {
            if self.placement.machines.contains_key(&address)
                && self.unreachable.insert(address.clone())
            {
                self.warn(format!("machine {address} is unreachable: {error}"));
            }
        }
        for report in self.host.directory.reports_of(&self.placement) {
            let address = &report.address;
            let old = self.reports.insert(address.clone(), Arc::clone(&report));
            let was_unreachable = self.unreachable.remove(address);
            if old.as_ref().is_some_and(|old| old.directory_id != report.directory_id) {
                self.warn(format!("machine {address} has returned with an empty data directory"));
            } else if old.as_ref().is_some_and(|old| old.process_id != report.process_id) {
                self.info(format!("machine {address} has returned after a restart"));
            } else if was_unreachable {
                self.info(format!("machine {address} has returned"));
            }

            match (old.as_deref().and_then(fault_of), fault_of(&report)) {
                (before, Some(fault)) if before != Some(fault) => {
                    self.warn(format!("machine {address} has {fault}"))
                }
                (Some(fault), None) => {
                    self.info(format!("machine {address} no longer has {fault}"))
                }
                _ => {}
            }
        }
        self.reports.retain(|address, _| self.placement.machines.contains_key(address));
        self.unreachable.retain(|address| self.placement.machines.contains_key(address));
    }

    fn compare_links(&mut self) {
        let reports = self.host.directory.reports_of(&self.placement);
        let links = BrokenLinks::new(&reports);
        let Some(suspect) = links.suspects().pop_first() else {
            if std::mem::take(&mut self.broken_links_count) >= LINK_OBSERVATIONS {
                self.info("no link is reported as broken any more".into());
            }
            return;
        };
        self.broken_links_count += 1;
        if self.broken_links_count == LINK_OBSERVATIONS {
            self.warn(format!("machine {}", links.describe(suspect)[0]));
        }
    }

    fn compare_outages(&mut self) {
        let mut outages: BTreeSet<Group> = self.host.directory.outages().into_keys().collect();
        outages.retain(|group| {
            self.outages.contains(group)
                || self
                    .placement
                    .assignment(*group)
                    .is_some_and(|assignment| assignment.is_created())
        });
        let begun = Vec::from_iter(&outages - &self.outages);
        let ended = Vec::from_iter(&self.outages - &outages);
        if !begun.is_empty() {
            self.warn(format!("no working leader in {}", Group::abbreviate(&begun)));
        }
        if !ended.is_empty() {
            self.info(format!("a leader is working again in {}", Group::abbreviate(&ended)));
        }
        self.outages = outages;
    }

    fn compare_moves(&mut self, old: &Placement) {
        let overdue = self.host.availability().overdue;
        self.replaced.retain(|replaced| overdue.iter().any(|(machine, _)| machine == replaced));
        let is_rebuilt = |(machine, group): &&(Endpoint, Group)| {
            let assignment = self.placement.assignment(*group);
            assignment.is_some_and(|assignment| assignment.leaving.contains(machine))
        };
        if let Some((machine, _)) = overdue.iter().find(is_rebuilt)
            && self.replaced.insert(machine.clone())
        {
            self.warn(format!(
                "the unhealthy replicas of {machine} are being rebuilt on other machines"
            ));
        }

        // Moves run in batches, so they have ended only once the placement stays the same.
        let mut groups = self.placement.groups().zip(old.groups());
        let is_moving = groups.any(|((_, new), (_, old))| {
            old.is_created() && (!old.is_settled() || new.epoch != old.epoch)
        });
        if is_moving != self.is_moving {
            let message = if is_moving {
                "replicas have begun to move"
            } else {
                "no replica is moving any more"
            };
            self.info(message.into());
            self.is_moving = is_moving;
        }
    }

    fn compare_readiness(&mut self) {
        let me = &self.host.me;
        let problem = readiness_problem(self.host);
        match &problem {
            None if !self.is_serving => {
                self.info(format!("machine {me} is serving the cluster {}", self.placement.name))
            }
            Some(problem) if self.is_serving => {
                self.warn(format!("machine {me} has stopped serving: {problem}"))
            }
            _ => {}
        }
        self.is_serving = problem.is_none();
    }

    fn info(&self, message: String) {
        slog::info!(self.host.env.log, "{message}");
        self.keep(message, /* is_warning */ false);
    }

    fn warn(&self, message: String) {
        slog::warn!(self.host.env.log, "{message}");
        self.keep(message, /* is_warning */ true);
    }

    fn keep(&self, message: String, is_warning: bool) {
        let mut events = self.host.events.lock();
        if events.len() == MAX_EVENTS {
            events.pop_front();
        }
        events.push_back(Event { time_ms: self.host.env.wall_ms(), is_warning, message });
    }
}

/// Completes the sentence "The machine has".
fn fault_of(Report { health, .. }: &Report) -> Option<&'static str> {
    let faults = [
        (health.is_disk_stalled(), "a stalled disk"),
        (health.is_low_on_space, "too little disk space"),
        (health.disk_error.is_some(), "a disk that rejects writes"),
        (health.is_slow(), "long pauses or too little CPU time"),
    ];
    faults.into_iter().find_map(|(is_present, fault)| is_present.then_some(fault))
}
