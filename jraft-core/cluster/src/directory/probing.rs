//! Probes the machines, and decides which of their responses to accept.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use jraft_core::internal::ask_each;
use jraft_core::members::Endpoint;

use super::{Directory, Observed};
use crate::error::{Error, Result, ensure, list};
use crate::placement::{MAX_MACHINES, Placement, Relation};
use crate::protocol::{Probe, ProbeResponse, ReplicaState, Report, call};

impl Directory {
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
            self.stop_if_duplicate();
        }
    }

    /// Probes all addresses and the own one, before a machine starts any replica. Fails if any
    /// machine refuses this one.
    pub(crate) async fn introduce(&self) -> Result<()> {
        let me = self.me().expect("only a machine introduces itself").clone();
        tokio::join!(biased; self.probe(me), self.refresh());
        // A machine without data adopts no placement before it has asked all its seeds.
        if self.version().is_none() {
            self.refresh().await;
        }
        let refused_by = self.observed.lock().refused_by.clone();
        if !refused_by.is_empty() {
            return Err(self.duplicate_error(&refused_by));
        }
        self.refusal.get().map_or(Ok(()), Err)
    }

    /// Stops a running machine if most of those that respond reach another process at its address.
    /// A single one may have a wrong DNS record.
    fn stop_if_duplicate(&self) {
        let observed = self.observed.lock();
        let responding = observed
            .reports
            .iter()
            .filter(|(address, report)| report.is_ok() && Some(*address) != self.me());
        let (refusing, accepting): (BTreeSet<_>, _) = responding
            .map(|(address, _)| address.clone())
            .partition(|address| observed.refused_by.contains(address));
        drop(observed);
        if refusing.len() > accepting.len() {
            self.refusal.set(Some(self.duplicate_error(&refusing)));
        }
    }

    fn duplicate_error(&self, witnesses: &BTreeSet<Endpoint>) -> Error {
        let message = format!(
            "another process runs as {}, according to {}: each machine needs its own address",
            list(self.me()),
            list(witnesses)
        );
        Error::InvalidInput(message.into())
    }

    async fn probe(&self, address: Endpoint) -> Endpoint {
        let responses = self.ask(&address).await;
        if responses.iter().flatten().any(|response| response.is_sender_duplicate) {
            self.observed.lock().refused_by.insert(address.clone());
        } else {
            self.observed.lock().refused_by.remove(&address);
        }
        responses.iter().flatten().for_each(|response| self.note_cluster(&address, response));

        let reports = responses.into_iter().map(|response| self.accept(&address, response?));
        // A name counts as down while any machine behind it does, because that may have a cluster.
        let severity =
            |report: &Result<_>| (matches!(report, Err(Error::OtherCluster(_))), report.is_err());
        let worst = reports.max_by_key(severity).expect("each address has a result");
        self.record(address.clone(), worst);
        address
    }

    /// Sends a probe. Until a placement lists the machines, it goes to each one behind `address`.
    async fn ask(&self, address: &Endpoint) -> Vec<Result<ProbeResponse>> {
        let sender = self.own.as_ref().map(|own| own.process.clone());
        let probe = &Probe { sender, known: self.version() };
        let ask = async |machine: Endpoint| call(&self.runtime, &machine, probe).await;
        match probe.known {
            Some(_) => vec![ask(address.clone()).await],
            None => ask_each(&self.runtime.user_client(), address, ask).await,
        }
    }

    /// Remembers the cluster of a responding machine, if this one has no data and could join it.
    fn note_cluster(&self, from: &Endpoint, response: &ProbeResponse) {
        let Some(own) = self.own.as_ref().filter(|_| self.version().is_none()) else { return };
        let is_candidate = |placement: &&Arc<Placement>| {
            placement.name == own.cluster_name
                && (self.seeds.contains(from) || self.may_join(placement))
        };
        let candidate = response.placement.as_ref().filter(is_candidate);
        let clusters = &mut self.observed.lock().clusters;
        clusters.remove(&response.report.address);
        if let Some(placement) = candidate.filter(|_| clusters.len() < 2 * MAX_MACHINES) {
            clusters.insert(response.report.address.clone(), placement.version.cluster_id);
        }
    }

    /// Fails if a machine without data has not asked all its seeds yet, or has seen two clusters.
    /// Nothing shows which of those is the right one.
    fn check_only_cluster(&self) -> Result<()> {
        let Some(me) = self.me().filter(|_| self.version().is_none()) else { return Ok(()) };
        let Observed { clusters, reports, .. } = &*self.observed.lock();
        let mut machines = clusters.iter();
        if let Some((first, first_id)) = machines.next()
            && let Some((second, _)) = machines.find(|(_, id)| *id != first_id)
        {
            let message = format!(
                "this machine has no data, and has seen two clusters with its name: one has \
                 {first}, and the other {second}. It enters neither. Remove the other cluster's \
                 address, and then restart this process. See docs/tasks/members.md#two-groups"
            );
            return Err(Error::OtherCluster(message.into()));
        }
        let unasked = self.seeds.iter().filter(|seed| *seed != me && !reports.contains_key(seed));
        let unasked = list(unasked);
        ensure!(unasked.is_empty(), Unavailable, "{unasked} has not responded yet");
        Ok(())
    }

    /// Returns whether a machine without data may join a cluster that has contacted it. Another
    /// cluster may still list a dead machine at its address.
    fn may_join(&self, placement: &Placement) -> bool {
        let is_own = |seed: &Endpoint| self.me().is_some_and(|me| me.is_same_address(seed));
        let is_listed = |seed: &Endpoint| {
            placement.machines.contains_key(&placement.spelling_of(seed))
                || placement.has_drained(seed)
        };
        let mut seeds = self.seeds.iter().filter(|seed| !is_own(seed)).peekable();
        seeds.peek().is_none() || seeds.any(is_listed)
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
        let ProbeResponse { report, placement, .. } = response;
        if let Some(placement) = placement.filter(|placement| self.may_adopt(placement)) {
            let is_expected =
                self.own.is_none() || self.version().is_some() || self.seeds.contains(from);
            ensure!(
                is_expected || self.may_join(&placement),
                OtherCluster,
                "the cluster of {from} has none of the seeds"
            );
            self.check_only_cluster()?;
            self.check_recoveries(&placement, &report)?;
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

    /// Fails if a recovery has split the cluster, and `report` comes from the other part.
    fn check_recoveries(&self, placement: &Arc<Placement>, report: &Report) -> Result<()> {
        let Some(known) = self.placement.get() else { return Ok(()) };
        let relation = self.relation(placement, &known);
        let other = &report.address;
        let is_serving = report.replicas.values().any(|state| *state >= ReplicaState::Follower);
        if relation == Relation::Refuting && is_serving {
            // A client may have reached the outdated machines first.
            if self.own.is_none() {
                placement.validate()?;
                self.placement.set(Some(Arc::clone(placement)));
                return Ok(());
            }
            let message = format!(
                "this machine descends from a recovery of outdated machines, but {other} still \
                 serves the cluster. To read its data, use `jraft-admin backup --from`. To join \
                 again, move its data directory aside"
            );
            self.refusal.set(Some(Error::OtherCluster(message.into())));
        }
        ensure!(
            matches!(relation, Relation::Newer | Relation::NotNewer),
            OtherCluster,
            "a recovery has split the cluster, and {other} belongs to the other part"
        );
        Ok(())
    }
}
