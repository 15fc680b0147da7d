//! The task with which a member that has seeds joins its group, or moves to its new address.

use std::time::Duration;

use jraft_consensus::NodeReport;
use jraft_consensus::event::Event;
use jraft_consensus::membership::join::{JoinProgress, JoinRequest, REFUSED};
use jraft_spi::env::MonoTime;
use jraft_spi::{PeerId, RaftError, Status};

use super::processors::{Addressed, JOIN_RPC};
use super::survey::{Survey, has_log, is_copy_of};
use crate::node::{JoinResponse, Node};
use crate::service::admin::query;
use crate::service::{Runtime, UserClient};

/// The delay after the first attempt. It doubles after each further one.
const MIN_DELAY: Duration = Duration::from_millis(100);
/// The longest delay of a node that waits to join.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The longest delay of a node that works without a confirmation, or whose attempts keep the leader
/// from making other changes.
const MAX_LONG_DELAY: Duration = Duration::from_secs(30);
/// The timeout of the request, in election timeouts. The leader gives up on a member that fails to
/// catch up after about ten. A longer catch-up continues without the request.
const REQUEST_TIMEOUTS: u32 = 20;
/// A node that waits to join logs the reason after this time, and then once per [`LOG_INTERVAL`].
const FIRST_LOG_DELAY: Duration = Duration::from_secs(3);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Starts the task if `node` has seeds. It ends when the leader has decided, or the node stops.
pub(in crate::service) fn spawn(node: Node, runtime: &Runtime) {
    if !node.has_seeds() {
        return;
    }
    let client = runtime.user_client();
    let env = node.inner().env.clone();
    let next_log_at = env.clock.now() + FIRST_LOG_DELAY;
    env.spawn_on_loop("join", async move {
        let joiner = Joiner { node: &node, client, next_log_at };
        tokio::select! {
            biased;
            _ = node.inner().stopped() => {}
            () = joiner.run() => {}
        }
    });
}

/// Why an attempt has brought no decision.
enum Failure {
    /// The node must stop, because it would count as a second member beside an existing one.
    Duplicate(Status),
    /// The leader has tried to add the node, and has given up.
    NotCaughtUp(String),
    Retry(String),
}

struct Joiner<'a> {
    node: &'a Node,
    client: UserClient,
    next_log_at: MonoTime,
}

impl Joiner<'_> {
    async fn run(mut self) {
        let node = self.node.inner();
        let mut backoff = MIN_DELAY;
        loop {
            let mut leader_changes = self.node.watch_leader();
            let started_at = node.env.clock.now();
            match self.attempt().await {
                Ok(JoinResponse::Member) => {
                    return node.inbox.send(Event::Join(JoinProgress::Confirmed));
                }
                Ok(JoinResponse::Removed) => {
                    slog::warn!(node.env.log, "{}", REFUSED);
                    return node.inbox.send(Event::Join(JoinProgress::Refused));
                }
                Err(Failure::Duplicate(error)) => return node.inbox.send(Event::Failed(error)),
                Err(Failure::NotCaughtUp(problem)) => {
                    self.report(problem);
                    // The leader makes no other change during an attempt, so give it as long.
                    node.env.sleep(backoff + node.env.clock.now().since(started_at)).await;
                }
                Err(Failure::Retry(problem)) => {
                    self.report(problem);
                    node.env.sleep(MIN_DELAY).await;
                    let limit =
                        if self.node.is_waiting_to_join() { MAX_DELAY } else { MAX_LONG_DELAY };
                    let delay = backoff.min(limit) - MIN_DELAY;
                    node.env.timeout(delay, leader_changes.changed()).await;
                }
            }
            backoff = (2 * backoff).min(MAX_LONG_DELAY);
        }
    }

    /// Finds the leader, and sends it the request.
    async fn attempt(&self) -> Result<JoinResponse, Failure> {
        let own = self.node.report();
        let survey = Survey::around(&self.client, own.clone()).await;
        if let Some(original) = running_original(&survey, &own) {
            return Err(Failure::Duplicate(copy_error(original)));
        }
        let request = self.node.join_request();
        let leaders = survey.nodes.values().filter(|node| node.status.is_leader());
        let leader = leaders.max_by_key(|node| (!node.is_in_other_history(&own), node.status.term));
        let Some(leader) = leader else {
            return Err(Failure::Retry(explain_missing_leader(&survey, &own, &request)));
        };
        if let Some(alias) = listed_alias(&survey, leader, &own, &request) {
            return Err(Failure::Duplicate(alias_error(alias)));
        }

        let leader = &leader.status.id;
        let timeout = self.node.inner().election_timeout() * REQUEST_TIMEOUTS;
        let request = Addressed { group: own.status.group, peer: leader.clone(), request };
        query(&self.client, JOIN_RPC, leader.endpoint(), &request, timeout).await.map_err(|error| {
            let problem = format!("waiting to join through {leader}: {}", error.message());
            match error.error() {
                RaftError::ECATCHUP => Failure::NotCaughtUp(problem),
                _ => Failure::Retry(problem),
            }
        })
    }

    /// Shows `problem` in the status of the node, and now and then in its log.
    fn report(&mut self, problem: String) {
        let node = self.node.inner();
        let now = node.env.clock.now();
        if now >= self.next_log_at && self.node.is_waiting_to_join() {
            slog::warn!(node.env.log, "{}", problem);
            self.next_log_at = now + LOG_INTERVAL;
        }
        node.inbox.send(Event::Join(JoinProgress::Failed(problem)));
    }
}

/// Returns the running member of whose directory the node `own` has a copy. Of two copies, the
/// member is the one that the newest configuration lists.
fn running_original<'a>(survey: &'a Survey, own: &NodeReport) -> Option<&'a PeerId> {
    let same_history = survey.nodes.values().filter(|node| !node.is_in_other_history(own));
    let newest = same_history.max_by_key(|node| node.status.last_log)?;
    let is_listed = |node: &NodeReport| {
        let id = &node.status.id;
        let recorded = newest.recorded_incarnations.get(id);
        newest.status.members().any(|member| member == id)
            && recorded.is_none_or(|recorded| *recorded == node.incarnation)
    };
    let original = survey.nodes.values().find(|node| is_copy_of(node, own) && is_listed(node))?;
    (!is_listed(own)).then_some(&original.status.id)
}

fn copy_error(original: &PeerId) -> Status {
    let message = format!(
        "this node has a copy of the data directory of {original}, which is running and is \
         the member now. To move that member here, stop it first. To add a member, start this node \
         with an empty directory"
    );
    Status::new(RaftError::EEXISTS, message)
}

/// Returns a member whose address is another name of the new node `own`. One process would
/// otherwise be listed twice, and count once.
fn listed_alias<'a>(
    survey: &Survey,
    leader: &'a NodeReport,
    own: &NodeReport,
    request: &JoinRequest,
) -> Option<&'a PeerId> {
    let me = &own.status.id;
    let is_new = request.confirmed_as.is_none() && leader.status.members().all(|peer| peer != me);
    let is_alias = |member: &&PeerId| survey.aliases.get(member.endpoint()) == Some(me);
    leader.status.members().find(is_alias).filter(|_| is_new)
}

fn alias_error(alias: &PeerId) -> Status {
    let message = format!(
        "the group lists this process as {alias}. Start it with that address, or remove that \
         member first"
    );
    Status::new(RaftError::EEXISTS, message)
}

/// Says what the node `own` is waiting for, given that no node in `survey` is the leader.
fn explain_missing_leader(survey: &Survey, own: &NodeReport, request: &JoinRequest) -> String {
    let old_address = request.confirmed_as.as_ref().filter(|old| **old != own.status.id);
    let with_log = survey.nodes.values().find(|node| has_log(node)).map(|node| &node.status.id);
    let problem = match (old_address, with_log.or(own.known_member.as_ref())) {
        (Some(old), _) => format!(
            "waiting for a leader, to move from {old} to this address. If too few members have \
             kept their addresses for a quorum, start some at their old ones, or see \
             docs/tasks/members.md#changing-addresses"
        ),
        (None, Some(member)) => format!(
            "waiting for the group of {member} to have a leader. If most voters have lost their \
             data, see docs/tasks/lost-majority.md"
        ),
        (None, None) => "waiting to join a group, or for `jraft-admin init`".to_owned(),
    };
    if survey.errors.is_empty() {
        return problem;
    }
    format!("{problem} ({})", survey.describe_errors())
}
