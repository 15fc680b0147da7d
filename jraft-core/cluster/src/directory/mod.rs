//! What one process knows about the cluster: the newest placement, and which machines respond.
//!
//! Machines, clients and administrators all get this by probing every machine. It needs no quorum,
//! so calls continue while the placement group is down.
//!
//! The test `shard_without_quorum_fails_at_once_while_others_serve` of `jraft-sim` checks that.

mod probing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_core::env::Env;
use jraft_core::internal::RuntimeExt;
use jraft_core::members::Endpoint;
use jraft_core::{NodeOptions, Runtime};
use parking_lot::Mutex;

use crate::error::{Error, Result, ensure};
use crate::placement::{Availability, Group, MAX_MACHINES, Placement, Relation, Space, Version};
use crate::protocol::{Process, ReplicaState, Report};
use crate::sync::Watch;

/// How long a machine must be unreachable, or a group without a leader, until that is reported. It
/// spans several probes, and an election with the default options.
pub(crate) const FAULT_TIME: Duration = Duration::from_secs(3);

pub(crate) struct Directory {
    pub(crate) runtime: Runtime,
    pub(crate) env: Env,
    /// `None` for a client or an administrator.
    own: Option<OwnMachine>,
    pub(crate) seeds: BTreeSet<Endpoint>,
    pub(crate) placement: Watch<Option<Arc<Placement>>>,
    /// Why the machine has stopped. It routes no calls from then on.
    pub(crate) closed: Watch<Option<Error>>,
    /// Why the other machines do not accept this one, which must then stop.
    pub(crate) refusal: Watch<Option<Error>>,
    observed: Mutex<Observed>,
    listeners: Mutex<Vec<Weak<dyn RoundListener>>>,
}

/// Reacts to what the probes have shown.
pub(crate) trait RoundListener: Send + Sync {
    /// Called after each round of probes. Must not block.
    fn on_round(&self);
}

/// The machine that runs in this process.
pub(crate) struct OwnMachine {
    pub(crate) cluster_name: String,
    pub(crate) process: Process,
}

/// The durations count rounds of probes, so a pause of this process does not add to them.
#[derive(Default)]
struct Observed {
    /// The result of the last probe of each address.
    reports: BTreeMap<Endpoint, Result<Arc<Report>>>,
    /// Further addresses to probe.
    hints: BTreeSet<Endpoint>,
    /// The machines that reach another process at the address of this one.
    refused_by: BTreeSet<Endpoint>,
    /// The cluster ID of each machine that this one could join, until it has done so. A machine
    /// stays listed while it does not respond.
    clusters: BTreeMap<Endpoint, u32>,
    down_for: BTreeMap<Endpoint, Duration>,
    leaderless_for: BTreeMap<Group, Duration>,
    /// The longest one among the machines that responded last.
    election_timeout_ms: u64,
}

/// Parses a comma-separated list of `host:port`, which may be empty.
pub(crate) fn parse_addresses(text: &str) -> Result<BTreeSet<Endpoint>> {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    items.map(|item| Ok(item.parse::<Endpoint>()?.validate_port()?)).collect()
}

impl Directory {
    pub(crate) fn new(
        runtime: &Runtime,
        seeds: BTreeSet<Endpoint>,
        own: Option<OwnMachine>,
    ) -> Arc<Self> {
        if let Some(own) = &own {
            runtime.set_machine_names(Some(&own.process.address), BTreeSet::new());
        }
        Arc::new(Self {
            runtime: runtime.clone(),
            env: runtime.env(),
            own,
            seeds,
            placement: Watch::default(),
            closed: Watch::default(),
            refusal: Watch::default(),
            observed: Mutex::default(),
            listeners: Mutex::default(),
        })
    }

    pub(crate) fn me(&self) -> Option<&Endpoint> {
        self.own.as_ref().map(|own| &own.process.address)
    }

    pub(crate) fn version(&self) -> Option<Version> {
        self.placement.get().map(|placement| placement.version)
    }

    /// Returns the placement, or why none was found.
    pub(crate) fn current(&self) -> Result<Arc<Placement>> {
        if let Some(placement) = self.placement.get() {
            return Ok(placement);
        }
        let reports = self.reports();
        let mut message = "cannot connect to a cluster".to_owned();
        for (address, report) in &reports {
            message += &match report {
                Ok(_) => format!("; {address} waits for `cluster init`"),
                Err(error) => format!("; {error}"),
            };
        }
        Err(Error::from_probes(
            message,
            reports.values().filter_map(|report| report.as_ref().err()),
        ))
    }

    /// Adopts `new` if it supersedes the known placement.
    pub(crate) fn update(&self, new: Arc<Placement>) -> Result<()> {
        new.validate()?;
        if let Some(OwnMachine { cluster_name, .. }) = &self.own {
            ensure!(
                new.name == *cluster_name,
                OtherCluster,
                "the cluster is named {}, not {cluster_name}",
                new.name
            );
        }

        self.placement.set_if(Some(Arc::clone(&new)), |known| {
            known.as_ref().is_none_or(|known| self.relation(&new, known) == Relation::Newer)
        });
        if self.version() == Some(new.version) {
            self.runtime.set_machine_names(self.me(), new.machines.keys().cloned().collect());
        }
        Ok(())
    }

    fn relation(&self, new: &Placement, known: &Placement) -> Relation {
        // A machine follows a recovery in which it takes part, even an outdated one.
        let takes_part = self.me().is_some_and(|me| new.machines.contains_key(me));
        match new.relation_to(known) {
            Relation::Conflicting if takes_part && new.version.supersedes(Some(known.version)) => {
                Relation::Newer
            }
            relation => relation,
        }
    }

    /// Includes `address` in the next probes.
    pub(crate) fn add_hint(&self, address: Endpoint) {
        let hints = &mut self.observed.lock().hints;
        if hints.len() < MAX_MACHINES {
            hints.insert(address);
        }
    }

    /// Returns the addresses to probe.
    pub(crate) fn addresses(&self) -> BTreeSet<Endpoint> {
        let mut addresses = &self.seeds | &self.observed.lock().hints;
        if let Some(placement) = self.placement.get() {
            addresses.extend(placement.machines.keys().cloned());
        }
        addresses.retain(|address| Some(address) != self.me());
        addresses
    }

    /// Stores the result of a probe, or the report of this machine.
    pub(crate) fn record(&self, address: Endpoint, report: Result<Arc<Report>>) {
        let is_hint_needed = report.is_ok() && self.version().is_none();
        let mut observed = self.observed.lock();
        if !is_hint_needed {
            observed.hints.remove(&address);
        }
        for (group, state) in report.iter().flat_map(|report| &report.replicas) {
            if *state >= ReplicaState::Follower {
                observed.leaderless_for.remove(group);
            }
        }
        observed.reports.insert(address, report);
        let timeouts = observed.reports.values().flatten().map(|report| report.election_timeout_ms);
        observed.election_timeout_ms = timeouts.max().unwrap_or(observed.election_timeout_ms);
        drop(observed);
        if self.own.is_none() {
            self.adopt_outages();
        }
    }

    /// Lets a client learn how long groups have had no leader before it started.
    fn adopt_outages(&self) {
        let Some(placement) = self.placement.get() else { return };
        let mut observed = self.observed.lock();
        let Observed { reports, leaderless_for, .. } = &mut *observed;
        let up: Vec<_> = reports.values().flatten().collect();
        let Some(longest_running) = up.iter().max_by_key(|report| report.health.uptime) else {
            return;
        };
        // A machine that reaches few others may be the one that is cut off.
        let reaches_most = 2 * longest_running.health.unreachable.len() < placement.machines.len();
        if !reaches_most && !placement.machines.keys().all(|machine| reports.contains_key(machine))
        {
            return;
        }
        for (group, time) in &longest_running.health.outages {
            if up.iter().all(|report| report.replicas.get(group) < Some(&ReplicaState::Follower)) {
                let own = leaderless_for.entry(*group).or_default();
                *own = (*own).max(*time);
            }
        }
    }

    /// Adds `interval` to the time of each machine that is down, and of each group. A sign of a
    /// leader resets the latter.
    fn finish_round(&self, interval: Duration) {
        let addresses = self.addresses();
        let down = self.down();
        let groups =
            self.placement.get().map(|placement| placement.all_groups()).unwrap_or_default();

        let mut observed = self.observed.lock();
        observed
            .reports
            .retain(|address, _| addresses.contains(address) || Some(address) == self.me());
        observed.down_for.retain(|machine, _| down.contains(machine));
        for machine in down {
            *observed.down_for.entry(machine).or_default() += interval;
        }
        for group in groups {
            *observed.leaderless_for.entry(group).or_default() += interval;
        }
        drop(observed);

        let listeners: Vec<_> = self.listeners.lock().iter().filter_map(Weak::upgrade).collect();
        listeners.iter().for_each(|listener| listener.on_round());
    }

    /// Calls `listener` after each round, until it is dropped.
    pub(crate) fn add_listener(&self, listener: Weak<dyn RoundListener>) {
        let mut listeners = self.listeners.lock();
        listeners.retain(|other| other.strong_count() > 0);
        listeners.push(listener);
    }

    pub(crate) fn reports(&self) -> BTreeMap<Endpoint, Result<Arc<Report>>> {
        self.observed.lock().reports.clone()
    }

    /// Returns the last report of a machine, or why it counts as down.
    pub(crate) fn report(&self, machine: &Endpoint) -> Result<Arc<Report>> {
        let Some(result) = self.observed.lock().reports.get(machine).cloned() else {
            return Err(Error::Unavailable(format!("{machine} has not responded yet").into()));
        };
        let report = result?;
        ensure!(
            report.address == *machine,
            Unavailable,
            "the process at {machine} is {}",
            report.address
        );
        Ok(report)
    }

    /// Returns the machines that claim to lead each group. During an election, that may be
    /// outdated.
    pub(crate) fn leaders(&self) -> BTreeMap<Group, Endpoint> {
        let generation = self.version().map(|version| version.generation);
        let mut leaders = BTreeMap::new();
        for report in self.reports().into_values().flatten() {
            if report.generation() != generation {
                continue;
            }
            for (group, state) in &report.replicas {
                if *state == ReplicaState::Leader {
                    leaders.insert(*group, report.address.clone());
                }
            }
        }
        leaders
    }

    /// Like [`leaders`](Self::leaders), without those that cannot commit.
    pub(crate) fn committing_leaders(&self) -> BTreeMap<Group, Endpoint> {
        let mut leaders = self.leaders();
        for report in self.reports().values().flatten() {
            for group in &report.health.blocked_groups {
                leaders.remove(group);
            }
        }
        leaders
    }

    /// Returns for how long there has been no sign that a group has a leader.
    pub(crate) fn leaderless_for(&self, group: Group) -> Duration {
        self.observed.lock().leaderless_for.get(&group).copied().unwrap_or_default()
    }

    /// Records that a group has served a call. Under overload, only the probes may time out.
    pub(crate) fn on_success(&self, group: Group) {
        self.observed.lock().leaderless_for.remove(&group);
    }

    pub(crate) fn election_timeout_ms(&self) -> u64 {
        self.observed.lock().election_timeout_ms
    }

    /// Returns `wait`, which outlasts an election with the default options, for those of the
    /// machines.
    pub(crate) fn scale_wait(&self, wait: Duration) -> Duration {
        NodeOptions::scale_wait(wait, self.election_timeout_ms())
    }

    /// Returns the groups that have had no leader for longer than an election, each with its time.
    pub(crate) fn outages(&self) -> BTreeMap<Group, Duration> {
        let min_time = self.scale_wait(FAULT_TIME);
        let mut outages = self.observed.lock().leaderless_for.clone();
        outages.retain(|_, time| *time >= min_time);
        outages
    }

    /// Returns the machines that have been down for [`FAULT_TIME`], each with its last error.
    pub(crate) fn unreachable(&self) -> BTreeMap<Endpoint, String> {
        let mut errors = BTreeMap::new();
        for (machine, time) in self.down_for() {
            if time >= FAULT_TIME
                && let Err(error) = self.report(&machine)
            {
                errors.insert(machine, error.to_string());
            }
        }
        errors
    }

    /// Returns for how long each machine has been down.
    pub(crate) fn down_for(&self) -> BTreeMap<Endpoint, Duration> {
        self.observed.lock().down_for.clone()
    }

    /// Returns the machines of the placement that have not responded to their last probe.
    pub(crate) fn down(&self) -> BTreeSet<Endpoint> {
        let Some(placement) = self.placement.get() else { return BTreeSet::new() };
        placement.machines.keys().filter(|machine| self.report(machine).is_err()).cloned().collect()
    }

    /// Returns the reports of the machines of `placement` that are up.
    pub(crate) fn reports_of(&self, placement: &Placement) -> Vec<Arc<Report>> {
        placement.machines.keys().flat_map(|machine| self.report(machine)).collect()
    }

    /// Returns what the last probes show. `FaultHistory` adds what takes longer to observe.
    pub(crate) fn availability(&self) -> Availability {
        let mut availability = Availability { down: self.down(), ..Availability::default() };
        let Some(placement) = self.placement.get() else { return availability };
        let reports = self.reports_of(&placement);
        availability.space = Space::new(reports.iter().map(|report| report.space_of_machine()));
        for report in reports {
            if report.health.has_bad_disk() {
                availability.bad_disk.insert(report.address.clone());
            }
        }

        let leaders = self.committing_leaders();
        let groups = placement.groups().map(|(group, _)| group);
        availability.leaderless = groups.filter(|group| !leaders.contains_key(group)).collect();
        availability
    }
}
