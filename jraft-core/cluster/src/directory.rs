//! What one process knows about the cluster: the newest placement, and which machines respond.
//!
//! Machines, clients and administrators all get this by probing every machine. It needs no quorum,
//! so calls continue while the placement group is down.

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
    /// On a machine, the name of its cluster and its address.
    own: Option<(String, Endpoint)>,
    pub(crate) seeds: BTreeSet<Endpoint>,
    pub(crate) placement: Watch<Option<Arc<Placement>>>,
    /// Why the machine has stopped. It routes no calls from then on.
    pub(crate) closed: Watch<Option<Error>>,
    observed: Mutex<Observed>,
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
    let items = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    items.map(|it| Ok(it.parse::<Endpoint>()?.validate_port()?)).collect()
}

impl Directory {
    pub(crate) fn new(
        runtime: &Runtime,
        seeds: BTreeSet<Endpoint>,
        own: Option<(String, Endpoint)>,
    ) -> Arc<Self> {
        let (placement, closed, observed) = Default::default();
        let (runtime, env) = (runtime.clone(), runtime.env());
        Arc::new(Self { runtime, env, own, seeds, placement, closed, observed })
    }

    pub(crate) fn me(&self) -> Option<&Endpoint> {
        self.own.as_ref().map(|(_, address)| address)
    }

    pub(crate) fn version(&self) -> Option<Version> {
        self.placement.get().map(|it| it.version)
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
        if let Some((name, _)) = &self.own {
            ensure!(
                new.name == *name,
                OtherCluster,
                "the cluster is named {}, not {name}",
                new.name
            );
        }
        let version = new.version;
        self.placement
            .set_if(Some(new), |old| version.supersedes(old.as_ref().map(|it| it.version)));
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
        addresses.extend(self.placement.get().iter().flat_map(|it| it.machines.keys().cloned()));
        addresses.retain(|address| Some(address) != self.me());
        addresses
    }

    /// Probes each address once, including those that the responses reveal.
    pub(crate) async fn refresh(&self) {
        let mut probed = BTreeSet::new();
        loop {
            let next = &self.addresses() - &probed;
            if next.is_empty() {
                return self.observed.lock().reports.retain(|it, _| probed.contains(it));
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
        let (mut probes, mut in_flight) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            for address in &self.addresses() - &in_flight {
                in_flight.insert(address.clone());
                probes.push(self.probe(address));
            }
            let mut next_round = self.env.sleep(interval);
            loop {
                tokio::select! {
                    biased;
                    Some(address) = probes.next() => drop(in_flight.remove(&address)),
                    () = &mut next_round => break,
                }
            }
            self.finish_round(interval);
        }
    }

    async fn probe(&self, address: Endpoint) -> Endpoint {
        let request = Probe { sender: self.me().cloned(), known: self.version() };
        let response = call(&self.runtime, &address, &request).await;
        self.record(address.clone(), response.and_then(|it| self.accept(&address, it)));
        address
    }

    /// Returns whether a machine without data may join a cluster that has contacted it. Another
    /// cluster may still list a dead machine at its address.
    fn may_join(&self, placement: &Placement) -> bool {
        let mut seeds = self.seeds.iter().filter(|it| Some(*it) != self.me()).peekable();
        seeds.peek().is_none()
            || seeds.any(|it| placement.machines.contains_key(it) || placement.has_drained(it))
    }

    fn accept(&self, from: &Endpoint, response: ProbeResponse) -> Result<Arc<Report>> {
        let ProbeResponse { report, placement } = response;
        if let Some(placement) = placement {
            let is_expected =
                self.own.is_none() || self.version().is_some() || self.seeds.contains(from);
            ensure!(
                is_expected || self.may_join(&placement),
                OtherCluster,
                "the cluster of {from} has none of the seeds"
            );
            self.update(placement)?;
        }
        let versions = report.version.zip(self.version());
        let is_same_cluster = versions.is_none_or(|(a, b)| a.cluster_id == b.cluster_id);
        ensure!(is_same_cluster, OtherCluster, "{} belongs to another cluster", report.address);
        // Machines that wait for their cluster are known only to each other.
        if self.own.is_none() {
            let peers =
                report.peers.iter().chain(report.version.is_none().then_some(&report.address));
            peers.for_each(|peer| self.add_hint(peer.clone()));
        }
        Ok(report)
    }

    pub(crate) fn record(&self, address: Endpoint, report: Result<Arc<Report>>) {
        let is_hint_needed = report.is_ok() && self.version().is_none();
        let mut observed = self.observed.lock();
        if !is_hint_needed {
            observed.hints.remove(&address);
        }
        for (group, state) in report.iter().flat_map(|it| &it.replicas) {
            if *state >= ReplicaState::Follower {
                observed.leaderless_for.remove(group);
            }
        }
        observed.reports.insert(address, report);
    }

    fn finish_round(&self, interval: Duration) {
        let (addresses, mut availability) = (self.addresses(), self.availability());
        let groups = self.placement.get().map(|it| it.groups_where(|_| true));
        availability.down.values_mut().for_each(|time| *time += interval);
        let mut observed = self.observed.lock();
        observed.reports.retain(|it, _| addresses.contains(it) || Some(it) == self.me());
        observed.down_for = availability.down;
        for group in groups.into_iter().flatten() {
            *observed.leaderless_for.entry(group).or_default() += interval;
        }
    }

    pub(crate) fn reports(&self) -> BTreeMap<Endpoint, Result<Arc<Report>>> {
        self.observed.lock().reports.clone()
    }

    /// Returns the last report of a machine, or why it counts as down.
    pub(crate) fn report(&self, machine: &Endpoint) -> Result<Arc<Report>> {
        let report = self.observed.lock().reports.get(machine).cloned();
        let report = report.ok_or_else(|| {
            Error::Unavailable(format!("{machine} has not responded yet").into())
        })??;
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
        let (generation, mut leaders) = (self.version().map(|it| it.generation), BTreeMap::new());
        let reports = self.reports().into_values().flatten();
        for report in reports.filter(|it| it.version.map(|it| it.generation) == generation) {
            let led = report.replicas.iter().filter(|(_, state)| **state == ReplicaState::Leader);
            leaders.extend(led.map(|(group, _)| (*group, report.address.clone())));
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
        let (mut availability, leaders) = (Availability::default(), self.leaders());
        let Some(placement) = self.placement.get() else { return availability };
        for machine in placement.machines.keys().cloned() {
            let down_for = self.observed.lock().down_for.get(&machine).copied();
            match self.report(&machine) {
                Ok(report) => {
                    availability.low_on_space.extend(report.is_low_on_space.then_some(machine))
                }
                Err(_) => drop(availability.down.insert(machine, down_for.unwrap_or_default())),
            }
        }
        let groups = placement.groups().map(|(group, _)| group);
        availability.leaderless = groups.filter(|group| !leaders.contains_key(group)).collect();
        availability
    }
}
