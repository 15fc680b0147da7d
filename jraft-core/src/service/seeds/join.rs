//! The task with which a member that has seeds joins its group, or moves to its new address.

use std::time::Duration;

use jraft_consensus::NodeReport;
use jraft_consensus::event::Event;
use jraft_consensus::membership::join::{JoinProgress, JoinRequest, REFUSED};
use jraft_spi::env::MonoTime;
use jraft_spi::{PeerId, RaftError, Status};

use super::copies::{explain_refused_copy, running_original};
use super::histories::SeenHistories;
use super::processors::{Addressed, JOIN_RPC};
use super::survey::{Survey, has_log};
use crate::node::{JoinResponse, Node};
use crate::service::admin::query;
use crate::service::{Runtime, UserClient};

/// The delay after the first attempt. It doubles after each further one.
const MIN_DELAY: Duration = Duration::from_millis(100);
/// The longest delay of a node that waits to join.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The longest delay of a new learner, which becomes a voter early if the group needs one.
const MAX_LEARNER_DELAY: Duration = Duration::from_secs(4);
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
    let runtime = runtime.clone();
    let env = node.inner().env.clone();
    let next_log_at = env.clock.now() + FIRST_LOG_DELAY;
    env.spawn_on_loop("join", async move {
        let joiner = Joiner {
            node: &node,
            client: runtime.user_client(),
            next_log_at,
            histories: SeenHistories::default(),
        };
        tokio::select! {
            biased;
            _ = node.inner().stopped() => {}
            () = joiner.run() => {}
        }
    });
}

/// What the leader has decided.
enum Outcome {
    /// The node is a member, and needs no further attempt.
    Confirmed,
    /// The node is a member, but may still lack its vote or its first entries.
    Added,
    Removed,
}

/// Why an attempt has brought no decision.
enum Failure {
    /// The node must stop, because it has a copy of the directory of this running member.
    Copy(PeerId),
    /// The node must stop, because the group lists it under this other name.
    Alias(PeerId),
    /// The leader has tried to add the node, and has given up.
    NotCaughtUp(String),
    Retry(String),
}

struct Joiner<'a> {
    node: &'a Node,
    client: UserClient,
    next_log_at: MonoTime,
    histories: SeenHistories,
}

impl Joiner<'_> {
    async fn run(mut self) {
        let node = self.node.inner();
        let mut backoff = MIN_DELAY;
        loop {
            let mut leader_changes = self.node.watch_leader();
            let started_at = node.env.clock.now();
            match self.attempt().await {
                Ok(Outcome::Confirmed) => return self.send(JoinProgress::Confirmed),
                Ok(Outcome::Added) => {
                    self.send(JoinProgress::Added);
                    backoff = backoff.min(MAX_LEARNER_DELAY);
                    node.env.sleep(backoff).await;
                }
                Ok(Outcome::Removed) => {
                    slog::warn!(node.env.log, "{}", REFUSED);
                    return self.send(JoinProgress::Refused);
                }
                Err(Failure::Copy(original)) => return self.send(JoinProgress::Copy(original)),
                Err(Failure::Alias(alias)) => {
                    return node.inbox.send(Event::Failed(alias_error(&alias)));
                }
                Err(Failure::NotCaughtUp(problem)) => {
                    self.report(problem);
                    // The leader makes no other change during an attempt, so give it as long.
                    node.env.sleep(backoff + node.env.clock.now().since(started_at)).await;
                }
                Err(Failure::Retry(problem)) => {
                    self.report(problem);
                    node.env.sleep(MIN_DELAY).await;
                    let delay = backoff.min(self.max_delay()) - MIN_DELAY;
                    node.env.timeout(delay, leader_changes.changed()).await;
                }
            }
            backoff = (2 * backoff).min(MAX_LONG_DELAY);
        }
    }

    fn max_delay(&self) -> Duration {
        if self.node.is_waiting_to_join() || self.node.is_without_group() {
            return MAX_DELAY;
        }
        if self.node.join_request().seeks_vote { MAX_LEARNER_DELAY } else { MAX_LONG_DELAY }
    }

    /// Finds the leader, and sends it the request.
    async fn attempt(&mut self) -> Result<Outcome, Failure> {
        let own = self.node.report();
        let survey = Survey::around(&self.client, own.clone()).await;
        if let Some(original) = running_original(&survey, &own) {
            return Err(Failure::Copy(original.clone()));
        }
        self.check_one_group(&survey)?;
        let request = self.node.join_request();
        let leaders = survey.nodes.values().filter(|node| node.status.is_leader());
        let leader = leaders.max_by_key(|node| (!node.is_in_other_history(&own), node.status.term));
        let me = &own.status.id;
        let is_listed = leader.is_some_and(|leader| leader.status.members().any(|peer| peer == me));
        let would_move = !is_listed && !self.node.is_without_group();
        if let Some(original) = self.node.copy_of().filter(|_| would_move) {
            return Err(Failure::Retry(explain_refused_copy(&original, me)));
        }
        let Some(leader) = leader else {
            return Err(Failure::Retry(explain_missing_leader(&survey, &own, &request)));
        };
        if let Some(alias) = listed_alias(&survey, leader, &own, &request) {
            return Err(Failure::Alias(alias.clone()));
        }

        // A learner that has only lost its disk is listed, and so never asks for a vote.
        let is_new = !is_listed && request.confirmed_as.is_none();
        if is_new && !request.joins_as_learner && !request.seeks_vote {
            self.send(JoinProgress::Unlisted);
            return Err(Failure::Retry("about to join".to_owned()));
        }

        // The response does not state the role, so the next survey must show it.
        let has_role = !request.seeks_vote || leader.status.conf.contains(me);
        Ok(match self.ask(&leader.status.id, request).await? {
            JoinResponse::Member if has_role && !self.node.is_without_group() => Outcome::Confirmed,
            JoinResponse::Member => Outcome::Added,
            JoinResponse::Removed => Outcome::Removed,
        })
    }

    /// Sets which leaders a node without data may follow. Fails if it has seen two groups.
    fn check_one_group(&mut self, survey: &Survey) -> Result<(), Failure> {
        if !self.node.is_without_group() {
            return Ok(());
        }
        self.histories.update(&survey.nodes, self.node.rejected_leaders());
        let history = self.histories.only_history();
        self.send(JoinProgress::Found(history.unwrap_or_default()));
        history.map(drop).map_err(|[first, second]| {
            Failure::Retry(format!(
                "this node has no data, and has seen two groups with its name: one has {first}, \
                 and the other {second}. It enters neither. Remove the other group's address, and \
                 then restart this process. See docs/tasks/members.md#two-groups"
            ))
        })
    }

    async fn ask(&self, leader: &PeerId, request: JoinRequest) -> Result<JoinResponse, Failure> {
        let timeout = self.node.inner().election_timeout() * REQUEST_TIMEOUTS;
        let request = Addressed { group: self.node.group().clone(), peer: leader.clone(), request };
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
        self.send(JoinProgress::Failed(problem));
    }

    fn send(&self, progress: JoinProgress) {
        self.node.inner().inbox.send(Event::Join(progress));
    }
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
    let is_alias =
        |member: &&PeerId| survey.aliases.contains(&(member.endpoint().clone(), me.clone()));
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
        (None, None) if survey.open_name().is_some() => {
            "waiting to join a group, or for `jraft-admin init --members N`".to_owned()
        }
        (None, None) => "waiting to join a group, or for `jraft-admin init`".to_owned(),
    };
    if survey.errors.is_empty() {
        return problem;
    }
    format!("{problem} ({})", survey.describe_errors())
}
