//! Serves the hash check RPC and runs the leader's periodic check. A hash check detects diverged
//! state machines by comparing the hashes of all members' states at one log index.

use std::future::Future;
use std::time::Duration;

use jraft_consensus::Outcome;
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserProcessor, UserRequest};
use jraft_spi::{LogIndex, Status, Term};

use crate::command::envelope;
use crate::command::hash_check::checker::{
    HashCheckRequest, HashChecker, HashProgress, hash_check_rpc_name,
};
use crate::command::member::Member;
use crate::command::versions::timestamp;
use crate::service::admin::codec::{decode, encode};

/// No command is applied while a check serializes the state to hash it. The periodic check is
/// therefore skipped if the most recent serialization took at least this long.
const MAX_ENCODING_TIME: Duration = Duration::from_millis(200);
/// The maximum delay before a new leader runs its first check. Also the maximum delay before the
/// next check, if the previous one failed or was skipped.
///
/// The timer for the periodic check restarts with each new leader, so without this limit a group
/// that changes leader every day would never run a daily check. A failed check is repeated early
/// because the difference may be temporary, as during a rolling upgrade that adds fields to the
/// state.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(3600);

/// Serves the hash check RPC for one member.
pub(crate) struct HashCheckProcessor {
    name: String,
    member: Member,
}

impl HashCheckProcessor {
    pub(in crate::command) fn new(member: Member) -> Self {
        Self { name: hash_check_rpc_name(member.node.group(), member.node.id()), member }
    }
}

/// Proposes a hash check entry, and returns its index once it is committed. Each member hashes its
/// state when it applies that entry.
fn start_check(leader: &Member) -> impl Future<Output = Result<LogIndex, Status>> + Send + use<> {
    let time = timestamp(leader).map(|now| leader.forwarding.entry_time(now));
    let submission = time.map(|time| leader.node.submit(envelope::hash_check(time).into()));
    async move {
        match submission?.await {
            Outcome::Committed(committed) => Ok(committed.id.index),
            failure => Err(failure.status().clone()),
        }
    }
}

/// Spawns a task that runs the check periodically while this node is leader in `term`.
pub(in crate::command) fn spawn_periodic_check(member: Member, term: Term) {
    let env = member.node.inner().env.clone();
    let interval = Duration::from_secs(member.node.inner().options.hash_check_interval_secs);
    if interval.is_zero() {
        return;
    }
    env.clone().spawn_on_loop("periodic hash check", async move {
        let mut watch = member.node.watch_leader();
        let mut delay = interval.min(MAX_RECHECK_DELAY);
        // Groups that elect their leaders together must not all hash their states together.
        if member.node.inner().event_loop.is_shared() {
            let stream = env.rng.stream(&format!("hash check of {}", member.node.inner().id));
            delay = crate::timer::random_in(delay, delay, stream);
        }
        loop {
            let leadership_lost =
                watch.until_or_shutdown(|node| !node.role.is_leader_like() || node.term != term);
            if env.timeout(delay, leadership_lost).await.is_some() {
                return;
            }
            // Skip the check if it would block commands for too long.
            let is_encoding_fast = member.forwarding.snapshot_encoding_time() < MAX_ENCODING_TIME;
            let has_passed = is_encoding_fast && run_check(&member).await;
            delay = if has_passed { interval } else { interval.min(MAX_RECHECK_DELAY) };
        }
    });
}

/// Runs one check. Returns whether all members have the same state.
async fn run_check(leader: &Member) -> bool {
    match start_check(leader).await {
        Ok(index) => collect_and_report(leader, index).await,
        Err(_) => false,
    }
}

/// Collects the members' hashes at `index` and records any divergence in the node report. Returns
/// whether all hashes are equal.
async fn collect_and_report(leader: &Member, index: LogIndex) -> bool {
    let node = &leader.node;
    let shared = node.inner();
    let checker = HashChecker { env: &shared.env, client: &*shared.client, group: node.group() };
    let members = node.status().conf;
    let check = checker.collect(&members, index).await;
    if check.has_diverged() {
        slog::error!(shared.env.log, "{}", check);
        shared.record_state_divergence(Some((index, check.to_string())));
        checker.broadcast_divergence(&members, &check).await;
    } else if check.is_consistent() {
        // Clear any divergence that an earlier check recorded.
        shared.record_state_divergence(None);
    } else {
        // The check is inconclusive, for example because a member returned no hash.
        slog::warn!(shared.env.log, "{}", check);
    }
    check.is_consistent()
}

impl UserProcessor for HashCheckProcessor {
    fn request_name(&self) -> &str {
        &self.name
    }

    fn access(&self) -> Access {
        Access::MemberOrAdmin
    }

    fn max_body_bytes(&self) -> usize {
        4 << 10
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let node = &self.member.node;
        match node.check_cli_enabled().and_then(|()| decode(&request.body)) {
            Ok(HashCheckRequest::Poll) => {
                let status = node.status();
                let hashes = self.member.forwarding.hashes.all();
                let progress =
                    HashProgress { applied: status.applied, halted: status.halted, hashes };
                reply.send(encode(&self.name, &progress));
            }
            Ok(HashCheckRequest::Start) => {
                let leader = self.member.clone();
                let name = self.name.clone();
                node.inner().env.spawn_on_loop("hash check", async move {
                    let result = start_check(&leader).await;
                    reply.send(result.clone().and_then(|index| encode(&name, &index)));
                    if let Ok(index) = result {
                        collect_and_report(&leader, index).await;
                    }
                });
            }
            Ok(HashCheckRequest::Diverged { index, message }) => {
                node.inner().record_state_divergence(Some((index, message)));
                reply.send(encode(&self.name, &()));
            }
            Err(error) => reply.send(Err(error)),
        }
    }
}
