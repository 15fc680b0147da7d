//! What one process knows about the cluster: the newest placement, and which machines respond.
//!
//! Machines, clients and administrators all get this by probing every machine. It needs no quorum,
//! so calls continue while the placement group is down.
//!
//! The test `shard_without_quorum_fails_at_once_while_others_serve` of `jraft-sim` checks that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use jraft_core::Runtime;
use jraft_core::env::Env;
use jraft_core::members::Endpoint;
use parking_lot::Mutex;

use crate::error::{Error, Result, ensure, list};
use crate::placement::{Availability, Group, MAX_MACHINES, Placement, Version};
use crate::protocol::{Probe, ProbeResponse, ReplicaState, Report, call};
use crate::sync::Watch;

pub(crate) struct Directory {
    pub(crate) runtime: Runtime,
    pub(crate) env: Env,
    /// `None` for a client or an administrator.
    own: Option<OwnMachine>,
    pub(crate) seeds: BTreeSet<Endpoint>,
    pub(crate) placement: Watch<Option<Arc<Placement>>>,
    /// Why the machine has stopped. It routes no calls from then on.
    pub(crate) closed: Watch<Option<Error>>,
    observed: Mutex<Observed>,
}

/// The machine that runs in this process.
pub(crate) struct OwnMachine {
    pub(crate) cluster_name: String,
    pub(crate) address: Endpoint,
}

/// The durations count rounds of probes, so a pause of this process does not add to them.
#[derive(Default)]
struct Observed {
    /// The result of the last probe of each address.
    reports: BTreeMap<Endpoint, Result<Arc<Report>>>,
    /// Further addresses to probe.
    hints: BTreeSet<Endpoint>,
    down_for: BTreeMap<Endpoint, Duration>,
    leaderless_for: BTreeMap<Group, Duration>,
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
        Arc::new(Self {
            runtime: runtime.clone(),
            env: runtime.env(),
            own,
            seeds,
            placement: Watch::default(),
            closed: Watch::default(),
            observed: Mutex::default(),
        })
    }

    pub(crate) fn me(&self) -> Option<&Endpoint> {
        self.own.as_ref().map(|own| &own.address)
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

        let version = new.version;
        self.placement.set_if(Some(new), |known| {
            version.supersedes(known.as_ref().map(|known| known.version))
        });
        Ok(())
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

    /// Probes each address once, including those that the responses reveal.
    pub(crate) async fn refresh(&self) {
        let mut probed = BTreeSet::new();
        loop {
            let next = &self.addresses() - &probed;
            if next.is_empty() {
                self.observed.lock().reports.retain(|address, _| probed.contains(address));
                return;
            }
            probed.extend(join_all(next.into_iter().map(|address| self.probe(address))).await);
        }
    }

    /// Refreshes the placement for an administrator, whose seeds must agree on the cluster.
    pub(crate) async fn fetch(&self) -> Result<Arc<Placement>> {
        self.refresh().await;
        let is_foreign = |seed| matches!(self.report(seed), Err(Error::OtherCluster(_)));
        ensure!(
            !self.seeds.iter().any(is_foreign),
            OtherCluster,
            "{} belong to different clusters",
            list(&self.seeds)
        );
        self.current()
    }

    /// Probes all addresses once per `interval`. One that hangs delays no other.
    pub(crate) async fn follow(&self, interval: Duration) -> ! {
        let mut probes = FuturesUnordered::new();
        let mut in_flight = BTreeSet::new();
        loop {
            for address in &self.addresses() - &in_flight {
                in_flight.insert(address.clone());
                probes.push(self.probe(address));
            }

            let mut next_round = self.env.sleep(interval);
            loop {
                tokio::select! {
                    biased;
                    Some(address) = probes.next() => {
                        let was_in_flight = in_flight.remove(&address);
                        assert!(was_in_flight, "each address has at most one probe in flight");
                    }
                    () = &mut next_round => break,
                }
            }
            self.finish_round(interval);
        }
    }

    async fn probe(&self, address: Endpoint) -> Endpoint {
        let request = Probe { sender: self.me().cloned(), known: self.version() };
        let response = call(&self.runtime, &address, &request).await;
        let report = response.and_then(|response| self.accept(&address, response));
        self.record(address.clone(), report);
        address
    }

    /// Returns whether a machine without data may join a cluster that has contacted it. Another
    /// cluster may still list a dead machine at its address.
    fn may_join(&self, placement: &Placement) -> bool {
        let mut seeds = self.seeds.iter().filter(|seed| Some(*seed) != self.me()).peekable();
        seeds.peek().is_none()
            || seeds
                .any(|seed| placement.machines.contains_key(seed) || placement.has_drained(seed))
    }

    /// Returns `false` for an address change that the operator has not made on this machine too.
    /// Such a machine would otherwise stop as lost, discard its placement although that may be the
    /// newest, or count as present without its data.
    fn may_adopt(&self, new: &Placement) -> bool {
        let Some(me) = self.me() else { return true };
        if new.pending_mapping.is_none() {
            return true;
        }
        let own_id = |placement: &Placement| placement.machines.get(me).map(|machine| machine.id);
        let Some(known) = self.placement.get() else { return false };
        known.pending_mapping.is_some() && own_id(&known) == own_id(new)
    }

    /// Adopts the placement in a response. Returns its report, unless that is of another cluster.
    fn accept(&self, from: &Endpoint, response: ProbeResponse) -> Result<Arc<Report>> {
        let ProbeResponse { report, placement } = response;
        if let Some(placement) = placement.filter(|placement| self.may_adopt(placement)) {
            let is_expected =
                self.own.is_none() || self.version().is_some() || self.seeds.contains(from);
            ensure!(
                is_expected || self.may_join(&placement),
                OtherCluster,
                "the cluster of {from} has none of the seeds"
            );
            self.update(placement)?;
        }
        if let Some(reported) = report.version
            && let Some(known) = self.version()
        {
            ensure!(
                reported.cluster_id == known.cluster_id,
                OtherCluster,
                "{} belongs to another cluster",
                report.address
            );
        }

        // Machines that wait for their cluster are known only to each other.
        if self.own.is_none() {
            for peer in &report.peers {
                self.add_hint(peer.clone());
            }
            if report.version.is_none() {
                self.add_hint(report.address.clone());
            }
        }
        Ok(report)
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
    }

    /// Adds `interval` to the time of each machine that is down, and of each group. A sign of a
    /// leader resets the latter.
    fn finish_round(&self, interval: Duration) {
        let addresses = self.addresses();
        let mut down_for = self.availability().down;
        for time in down_for.values_mut() {
            *time += interval;
        }
        let groups =
            self.placement.get().map(|placement| placement.all_groups()).unwrap_or_default();

        let mut observed = self.observed.lock();
        observed
            .reports
            .retain(|address, _| addresses.contains(address) || Some(address) == self.me());
        observed.down_for = down_for;
        for group in groups {
            *observed.leaderless_for.entry(group).or_default() += interval;
        }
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

    /// Returns for how long there has been no sign that a group has a leader.
    pub(crate) fn leaderless_for(&self, group: Group) -> Duration {
        self.observed.lock().leaderless_for.get(&group).copied().unwrap_or_default()
    }

    /// Records that a group has served a call. Under overload, only the probes may time out.
    pub(crate) fn on_success(&self, group: Group) {
        self.observed.lock().leaderless_for.remove(&group);
    }

    pub(crate) fn availability(&self) -> Availability {
        let leaders = self.leaders();
        let mut availability = Availability::default();
        let Some(placement) = self.placement.get() else { return availability };
        for machine in placement.machines.keys().cloned() {
            let down_for = self.observed.lock().down_for.get(&machine).copied();
            match self.report(&machine) {
                Ok(report) if report.is_low_on_space => {
                    availability.low_on_space.insert(machine);
                }
                Ok(_) => {}
                Err(_) => {
                    availability.down.insert(machine, down_for.unwrap_or_default());
                }
            }
        }

        let groups = placement.groups().map(|(group, _)| group);
        availability.leaderless = groups.filter(|group| !leaders.contains_key(group)).collect();
        availability
    }
}
