//! Finds the leader of a group, even if some members hang.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_consensus::Rejection;
use jraft_spi::env::{BoxFuture, MonoTime};
use jraft_spi::{Configuration, Endpoint, GroupId, NodeOptions, PeerId, RaftError, Status};

use super::cli_service::CliService;
use crate::rejection;
use crate::service::names::ask_each;

/// The total timeout for querying all members of a group.
pub(super) const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between the initial queries to consecutive members. It gives priority to earlier
/// addresses: if the list accidentally mixes two groups with the same name, the leader of the first
/// address's group is usually returned.
const STAGGER_DELAY: Duration = Duration::from_millis(50);
/// Outlasts an election with the default options.
const ELECTION_WAIT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl CliService {
    /// Returns the leader of the group, as confirmed by the leader itself.
    ///
    /// Queries the voters in `conf` concurrently. Takes at most 2 seconds, even if some of them
    /// hang.
    ///
    /// # Errors
    /// - `EAGAIN`: no reachable member knows a leader. The message includes each member's error.
    /// - `EACCES`: the members that respond do not accept this process's credentials.
    /// - `EPERM`: none of the nodes in `conf` is a member. The message lists the known members.
    /// - `ENOENT`: the group does not exist at these addresses.
    pub async fn get_leader(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<PeerId, Rejection> {
        let should_retry = false;
        self.find_leader(group, conf, DISCOVERY_TIMEOUT, should_retry).await
    }

    /// Returns the leader of the group, retrying until one is elected or `timeout` expires.
    ///
    /// # Errors
    /// Returns `EAGAIN` if there is still no leader at the timeout. Returns the other errors
    /// without waiting, in the same cases as [`get_leader`](Self::get_leader).
    pub async fn wait_for_leader(
        &self,
        group: &GroupId,
        conf: &Configuration,
        timeout: Duration,
    ) -> Result<PeerId, Rejection> {
        let should_retry = true;
        self.find_leader(group, conf, timeout, should_retry).await
    }

    /// Like [`wait_for_leader`](Self::wait_for_leader), for 5 s, or for five of the group's
    /// election timeouts if that is longer.
    pub(crate) async fn wait_for_election(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<PeerId, Rejection> {
        let error = match self.wait_for_leader(group, conf, ELECTION_WAIT).await {
            Err(error) if error.status().is(RaftError::EAGAIN) => error,
            result => return result,
        };
        let election_timeout_ms = self.election_timeout_ms(group, conf).await;
        let remaining = NodeOptions::scale_wait(ELECTION_WAIT, election_timeout_ms) - ELECTION_WAIT;
        if remaining.is_zero() {
            return Err(error);
        }
        self.wait_for_leader(group, conf, remaining).await
    }

    /// Returns the election timeout from the first voter in `conf` that reports one, or 0.
    pub(crate) async fn election_timeout_ms(&self, group: &GroupId, conf: &Configuration) -> u64 {
        let ask = |peer| self.fetch_reports(PeerId::endpoint(peer), Some(group), DISCOVERY_TIMEOUT);
        let mut responses: FuturesUnordered<_> = conf.peers().iter().map(ask).collect();
        while let Some(response) = responses.next().await {
            let nodes = response.map(|page| page.nodes).unwrap_or_default();
            let mut timeouts = nodes.iter().map(|(report, _)| report.election_timeout_ms);
            if let Some(timeout_ms) = timeouts.find(|timeout_ms| *timeout_ms > 0) {
                return timeout_ms;
            }
        }
        0
    }

    #[inline(never)]
    fn find_leader<'a>(
        &'a self,
        group: &'a GroupId,
        conf: &'a Configuration,
        timeout: Duration,
        should_retry: bool,
    ) -> BoxFuture<'a, Result<PeerId, Rejection>> {
        Box::pin(async move {
            let clock = &self.env.clock;
            let deadline = clock.now() + timeout;
            // Waits for `delay`, and then asks `peer` which node is the leader.
            let request = |peer: PeerId, delay: Duration| async move {
                if !delay.is_zero() {
                    self.env.sleep(delay).await;
                }
                (peer.clone(), self.leader_behind(group, peer, deadline).await)
            };
            let mut requests = FuturesUnordered::new();
            for (peer, position) in conf.peers().iter().zip(0..) {
                requests.push(request(peer.clone(), STAGGER_DELAY * position));
            }
            let mut reported_leaders = BTreeSet::new();
            let mut errors = BTreeMap::new();
            while let Some((peer, response)) = requests.next().await {
                let error = match response {
                    Ok(leader) if leader == peer => return Ok(leader),
                    // The peer's view may be stale, so query the reported leader for confirmation.
                    Ok(leader) => {
                        let message = format!(
                            "{peer} follows {leader}, which did not confirm its leadership"
                        );
                        if reported_leaders.insert(leader.clone()) {
                            requests.push(request(leader, Duration::ZERO));
                        }
                        Status::new(RaftError::EAGAIN, message)
                    }
                    Err(error) => error,
                };
                if clock.now() + RETRY_INTERVAL >= deadline {
                    // The deadline may have cut this attempt short, so an earlier error says more.
                    errors.entry(peer).or_insert(error);
                    continue;
                }
                if should_retry && !is_non_member(&error) {
                    requests.push(request(peer.clone(), RETRY_INTERVAL));
                }
                errors.insert(peer, error);
                if errors.len() >= conf.peers().len() && denial(&errors).is_some() {
                    break;
                }
            }
            Err(rejection::from_remote_status(no_leader_error(group, conf, &errors)))
        })
    }

    /// Asks `peer` which node is the leader. If no node has that ID, it may be a name of several
    /// members, so this asks each process behind it.
    async fn leader_behind(
        &self,
        group: &GroupId,
        peer: PeerId,
        deadline: MonoTime,
    ) -> Result<PeerId, Status> {
        let time_left = || deadline.since(self.env.clock.now());
        let error = match self.request_leader(group, &peer, time_left()).await {
            Err(error) if error.is(RaftError::ENOENT) => error,
            response => return response,
        };
        // Leave the time to ask the leader, even if one address does not respond.
        let ask = async |process: Endpoint| {
            self.request_leader_at(group, &process.into(), /* node */ None, time_left() / 2).await
        };
        let responses = ask_each(&self.client, peer.endpoint(), ask).await.into_iter();
        let is_of_member = |error: &Status| error.is(RaftError::EAGAIN);
        let of_members =
            responses.filter(|response| response.as_ref().err().is_none_or(is_of_member));
        of_members.min_by_key(Result::is_err).unwrap_or(Err(error))
    }
}

/// Combines the errors of all queried nodes.
fn no_leader_error(
    group: &GroupId,
    conf: &Configuration,
    errors: &BTreeMap<PeerId, Status>,
) -> Status {
    if let Some(denial) = denial(errors) {
        return denial.clone();
    }
    // Report the error of a non-member only if none of the queried nodes is a member.
    let member_errors: Vec<&str> =
        errors.values().filter(|error| !is_non_member(error)).map(Status::message).collect();
    let first_error = conf.peers().first().and_then(|peer| errors.get(peer));
    let (code, reason) = match first_error {
        None => (RaftError::EAGAIN, "the configuration has no members".to_owned()),
        Some(first_error) if member_errors.is_empty() => {
            (first_error.error(), first_error.message().to_owned())
        }
        Some(_) => (RaftError::EAGAIN, member_errors.join("; ")),
    };
    Status::new(code, format!("Fail to get leader of group {group}: {reason}"))
}

/// Returns the error of a node that denies access, unless some member grants it.
fn denial(errors: &BTreeMap<PeerId, Status>) -> Option<&Status> {
    let has_access = errors.values().any(|error| error.is(RaftError::EAGAIN));
    errors.values().find(|error| error.is(RaftError::EACCES)).filter(|_| !has_access)
}

/// Returns whether the error means that the node does not belong to the group.
fn is_non_member(status: &Status) -> bool {
    status.is(RaftError::EPERM) || status.is(RaftError::ENOENT)
}
