//! Version checks for rolling upgrades.
//!
//! The leader appends a command only if every member can decode and apply it. It also records in
//! the log which versions all members support. The tests
//! `stopped_old_member_blocks_version_until_removed` and
//! `recorded_version_persists_while_member_is_down` check this.
//!
//! The library's own formats follow the same rule. A format that an older build cannot read belongs
//! to a *protocol version*, and is used only from the entry that records it. That entry ends the
//! rollback to such a build, so it waits while the application version can still be rolled back.
//!
//! For a `StoredApp`, the entry that raises the version also has the writes of its migrations,
//! which are evaluated in a round of their own. If they fail, the entry has the error and no
//! writes, so that every member can report it. The leader checks the members' versions both before
//! and after the evaluation, because the operator may begin a rollback in between.

use std::time::Duration;

use jraft_consensus::peer_reports::versions::{FIRST_PROTOCOL_VERSION, PROTOCOL_VERSION};
use jraft_consensus::{PeerReport, Rejection};
use jraft_spi::env::MonoTime;
use jraft_spi::message::SupportedVersions;
use jraft_spi::{RaftError, Status, Term};

use super::backoff::Backoff;
use super::envelope::{self, RequestKey};
use super::member::Member;
use super::requirements::{MARKS_SINCE, MarkUse};
use crate::node::AppPart;
use crate::state_machine::GroupTime;

/// The maximum time by which the timestamp in a request ID may be ahead of the group time.
///
/// The dedup table cannot evict such an ID until the group time approaches its timestamp, so this
/// limits how long a client with a wrong clock can occupy a part of the table.
const MAX_ID_CLOCK_SKEW: Duration = Duration::from_secs(600);

/// The maximum time by which a session ID may be ahead of the group time. Members generate these
/// IDs, so the limit need not allow for wrong wall clocks.
const MAX_SESSION_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// Why the leader does not append a command.
pub(super) enum Refusal {
    /// The leader will probably accept the command soon, so the commands behind it should wait.
    Temporary(Status),
    /// The command fails, so that it does not delay the commands behind it.
    Final(Status),
}

/// Returns the timestamp for the leader's next entries.
///
/// # Errors
/// Returns `EBUSY` if the leader does not know the group time yet. A command would be applied with
/// a stale time, so an application-level lease that it grants would expire early.
pub(super) fn timestamp(leader: &Member) -> Result<GroupTime, Status> {
    let message = "the leader does not know the group time yet";
    leader.node.inner().group_time().ok_or_else(|| Status::new(RaftError::EBUSY, message))
}

/// Checks that the ID in `key` is not too far ahead of the group time `now`.
///
/// # Errors
/// Returns `EINVAL` for a request ID, and `ESTALE` for a session ID, as after a restore.
pub(super) fn check_key(key: RequestKey, now: GroupTime) -> Result<(), Status> {
    let (id, max_skew, error) = match key {
        RequestKey::Id(id) => (id, MAX_ID_CLOCK_SKEW, RaftError::EINVAL),
        RequestKey::Call(call) => (call.session, MAX_SESSION_CLOCK_SKEW, RaftError::ESTALE),
    };
    if id.created_at() - now > max_skew {
        return Err(Status::new(error, id.describe_lead(now)));
    }
    Ok(())
}

/// Checks that the log records the application version that a command requires.
///
/// # Errors
/// - `EVERSION`: a member runs a lower version, which the message names, or a migration has failed.
/// - `EINVAL`: the leader's binary requires a version above its own.
/// - `EBUSY`: a member's version has not been reported, or is not yet recorded in the log.
pub(super) fn check_app_version(leader: &Member, required: u32) -> Result<(), Refusal> {
    let is_new = leader.forwarding.awaits_first_migration();
    if !is_new && required <= leader.forwarding.recorded_app_version() {
        return Ok(());
    }
    if let Some(failure) = leader.forwarding.app_info.status.failure(AppPart::Migration) {
        return Err(Refusal::Final(Status::new(RaftError::EVERSION, failure)));
    }
    if is_new {
        return Err(Refusal::Temporary(Status::new(RaftError::EBUSY, NO_SCHEMA)));
    }

    // The common version is the lowest version that any member runs, and `limiting_member` is the
    // member that runs it.
    let common_version = leader.node.inner().common_version();
    let running = common_version.app_version;
    let limit = leader.forwarding.version_limit().app_version;
    let status = if required <= running && required > limit {
        let message = format!(
            "the command needs version {required}, but the group is held at version {limit}, by \
             `version_limit` or until all machines of its cluster are upgraded"
        );
        return Err(Refusal::Final(Status::new(RaftError::EVERSION, message)));
    } else if required <= running {
        let message = "all members run the version that the command needs, but that version \
                       cannot be recorded in the log until every member responds";
        Status::new(RaftError::EBUSY, message)
    } else if let Some(peer) = common_version.limiting_member {
        let message = format!(
            "the command needs version {required}; {peer} runs version {running}: upgrade {peer} \
             first, or remove it"
        );
        return Err(Refusal::Final(Status::new(RaftError::EVERSION, message)));
    } else if let Some(peer) = common_version.unreported_member {
        let message = format!("{peer} has not reported its version: start it, or remove it");
        Status::new(RaftError::EBUSY, message)
    } else if required > leader.forwarding.app_info.version {
        let message = format!("the command needs version {required}, but `VERSION` is {running}");
        return Err(Refusal::Final(Status::new(RaftError::EINVAL, message)));
    } else {
        Status::new(RaftError::EBUSY, "not all members have reported their versions yet")
    };
    if all_members_respond(leader) {
        return Err(Refusal::Temporary(status));
    }
    Err(Refusal::Final(status))
}

/// Checks that the log records the protocol version for the marks of a command, or of its reply.
///
/// # Errors
/// - `EVERSION`: a member has an older library, or the group can still be rolled back.
/// - `EBUSY`: a member's version has not been reported, or is not yet recorded in the log.
pub(super) fn check_marks(leader: &Member, marks: MarkUse) -> Result<(), Refusal> {
    if marks == MarkUse::Never
        || leader.forwarding.recorded_versions().protocol_version >= MARKS_SINCE
    {
        return Ok(());
    }
    let refusal = refuse_marks(leader);
    if marks == MarkUse::InCommand {
        return Err(refusal);
    }
    // Most replies need no marks, so only the first commands of a leader wait, and never for as
    // long as their timeout.
    let max_age_ms = leader.node.inner().request_timeout().as_millis() as u64 / 2;
    match refusal {
        Refusal::Temporary(_) if leader.node.report().leader_age_ms < max_age_ms => Err(refusal),
        Refusal::Temporary(_) | Refusal::Final(_) => Ok(()),
    }
}

/// Returns why the log does not record [`MARKS_SINCE`] yet.
fn refuse_marks(leader: &Member) -> Refusal {
    let status = |error, reason: &str| {
        let message = format!(
            "a value like `Some(None)` or `Some(())` needs protocol version {MARKS_SINCE} of jraft, \
             but {reason}"
        );
        Status::new(error, message)
    };
    let common = leader.node.inner().common_version();
    if (FIRST_PROTOCOL_VERSION..MARKS_SINCE).contains(&common.protocol_version) {
        let running = common.protocol_version;
        let reason = format!("a member runs version {running}: upgrade all members first");
        return Refusal::Final(status(RaftError::EVERSION, &reason));
    }

    let limit = leader.forwarding.version_limit();
    let app_info = &leader.forwarding.app_info;
    let allowed = common.reported_app_version.min(limit.app_version);
    let can_roll_back = allowed.max(leader.forwarding.recorded_app_version()) < app_info.version
        || app_info.status.failure(AppPart::Migration).is_some();
    if can_roll_back || limit.protocol_version < MARKS_SINCE {
        let reason = "the group is held at an older version, by `version_limit`, by a failed \
                      migration, or until all its members and machines are upgraded";
        return Refusal::Final(status(RaftError::EVERSION, reason));
    }

    let reason = match &common.unreported_member {
        Some(peer) => format!("{peer} has not reported its version: start it, or remove it"),
        None => "that version cannot be recorded in the log until every member responds".to_owned(),
    };
    let status = status(RaftError::EBUSY, &reason);
    if all_members_respond(leader) { Refusal::Temporary(status) } else { Refusal::Final(status) }
}

const NO_SCHEMA: &str = "the group is new, and its first migration has not been applied yet";

/// Waits for up to `request_timeout_ms` until `member` has applied the group's first migration.
pub(super) async fn wait_for_schema(member: Member) -> Result<(), Rejection> {
    let node = member.node.inner();
    let deadline = node.env.clock.now() + node.request_timeout();
    let mut backoff = Backoff::default();
    while member.forwarding.awaits_first_migration() {
        // Without a leader, the failure may be from before a restart with a fixed binary.
        if let Some(failure) = member.forwarding.app_info.status.failure(AppPart::Migration)
            && member.node.leader().is_some()
        {
            return Err(Rejection::Failed(Status::new(RaftError::ESTATEMACHINE, failure)));
        }
        let timeout = Rejection::Timeout(Status::new(RaftError::ETIMEDOUT, NO_SCHEMA));
        if node.view.role().has_stopped() || node.view.halt_reason().is_some() {
            return Err(super::read::final_error(&member.node, &timeout)
                .unwrap_or_else(crate::rejection::shutting_down));
        }
        if node.env.clock.now() >= deadline {
            return Err(timeout);
        }
        node.env.sleep(backoff.next_delay()).await;
    }
    Ok(())
}

/// Returns whether the entry that records `next` after `recorded` runs a migration of a store.
///
/// A new protocol version has one, in which the store can convert its replicated data.
pub(super) fn needs_migration(recorded: SupportedVersions, next: SupportedVersions) -> bool {
    next.app_version > recorded.app_version
        || next.protocol_version > recorded.protocol_version.max(FIRST_PROTOCOL_VERSION)
}

/// Returns the highest application version that `leader` may record, or 0 while a member is down.
pub(super) fn confirmed_app_version(leader: &Member) -> u32 {
    if !have_members_reported_within(leader, Duration::MAX) {
        return 0;
    }
    leader.node.inner().common_app_version().min(leader.forwarding.version_limit().app_version)
}

fn all_members_respond(leader: &Member) -> bool {
    leader.node.report().peers.values().all(|peer| peer.reachable)
}

/// Returns whether each member responds, and has reported its versions within `time`.
///
/// An older report may be that of a process which has since stopped for a rollback. Its successor
/// acknowledges entries before it gets a heartbeat, so other responses say nothing about its
/// binary.
fn have_members_reported_within(leader: &Member, time: Duration) -> bool {
    let is_recent = |age_ms| u128::from(age_ms) < time.as_millis();
    let has_reported =
        |peer: &PeerReport| peer.reachable && peer.report_age_ms.is_some_and(is_recent);
    leader.node.report().peers.values().all(has_reported)
}

/// How often the leader checks whether all members are upgraded.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same for a new group, which serves nothing until it has a version.
const NEW_GROUP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Spawns a task that records the protocol and application versions in the log once all members
/// support them.
///
/// With the versions in the log, a leader knows them even after a restart, when some members may be
/// down and unable to report theirs. The entry also marks the position in the log from which the
/// replicated state follows the rules of the new versions. The task runs while this node is leader
/// in `term` and has a version to record. A leader with peers first waits for `delay_timeouts`
/// election timeouts.
pub(super) fn spawn_version_recorder(leader: Member, term: Term, delay_timeouts: u32) {
    let env = leader.node.inner().env.clone();
    let goal =
        SupportedVersions::from_numbers(PROTOCOL_VERSION, leader.forwarding.app_info.version);
    let mut recorder = VersionRecorder {
        is_first_leader: leader.forwarding.awaits_first_migration(),
        leader,
        started_at: env.clock.now(),
        delay_timeouts,
        goal,
        candidate: None,
    };
    env.clone().spawn_on_loop("version recorder", async move {
        while recorder.has_work() {
            let status = recorder.leader.node.status();
            if !status.role.is_leader_like() || status.term != term {
                return;
            }
            // If the entry is rejected or lost, the next iteration retries.
            recorder.record().await;
            let is_new = recorder.leader.forwarding.awaits_first_migration();
            env.sleep(if is_new { NEW_GROUP_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    });
}

struct VersionRecorder {
    leader: Member,
    started_at: MonoTime,
    delay_timeouts: u32,
    /// Whether the group of a `StoredApp` had no schema when this leader started.
    is_first_leader: bool,
    /// The versions of this binary, or the recorded ones after a migration has failed. A migration
    /// pauses all commands, so it is not repeated before the next leader starts.
    goal: SupportedVersions,
    /// The higher versions that all members seem to support, and since when.
    candidate: Option<(SupportedVersions, MonoTime)>,
}

impl VersionRecorder {
    fn has_work(&self) -> bool {
        let recorded = self.leader.forwarding.recorded_versions();
        recorded.min(self.goal) != self.goal
    }

    /// Appends an entry with higher versions if there are any, and waits until it is applied.
    async fn record(&mut self) {
        let recorded = self.leader.forwarding.recorded_versions();
        let Some(versions) = self.confirmed_versions(recorded) else { return };
        let Member { node, forwarding } = &self.leader;
        let Some(time) = node.inner().group_time() else { return };
        let time = forwarding.entry_time(time);
        if !node.submit(envelope::raise_version(versions, time).into()).await.is_committed() {
            return;
        }

        if forwarding.recorded_versions().min(versions) != versions {
            let protocol_version = recorded.protocol_version.max(FIRST_PROTOCOL_VERSION);
            self.goal = SupportedVersions { protocol_version, ..recorded };
            return;
        }
        let log = &node.inner().env.log;
        if versions.app_version > recorded.app_version.max(1) {
            slog::info!(log, "raised the application version of the group";
                "version" => versions.app_version);
        }
        if recorded.protocol_version > 0 && versions.protocol_version > recorded.protocol_version {
            slog::info!(log, "raised the protocol version of the group";
                "version" => versions.protocol_version);
        }
    }

    /// Returns the versions to record now, if they exceed `recorded`.
    ///
    /// Each member must confirm them after the last one was upgraded, because it may have begun a
    /// rollback to the old binary since its last report. A new group has nothing to roll back to.
    fn confirmed_versions(&mut self, recorded: SupportedVersions) -> Option<SupportedVersions> {
        let versions = self.supported_versions(recorded);
        let earlier = self.candidate.take().filter(|(earlier, _)| *earlier == versions);
        if versions == recorded {
            return None;
        }
        if self.leader.forwarding.awaits_first_migration() {
            return Some(versions);
        }

        let now = self.leader.node.inner().env.clock.now();
        let (_, since) = *self.candidate.insert(earlier.unwrap_or((versions, now)));
        // One of those reports may have lowered the versions just now.
        let is_confirmed = have_members_reported_within(&self.leader, now.since(since))
            && self.supported_versions(recorded) == versions;
        // The first entry of a new group may precede the reports of its members. Its first commands
        // may wait for the protocol version, and no earlier leader can be stopping for a rollback.
        let completes_start = self.is_first_leader && versions.app_version == recorded.app_version;
        (is_confirmed && (completes_start || !self.is_leader_too_new())).then_some(versions)
    }

    /// Returns the versions that the latest reports of the members allow.
    fn supported_versions(&self, recorded: SupportedVersions) -> SupportedVersions {
        let node = self.leader.node.inner();
        let is_new = self.leader.forwarding.awaits_first_migration();
        let common = if is_new { self.first_app_version() } else { node.common_app_version() };
        let limit = self.leader.forwarding.version_limit().min(self.goal);
        let app_version = recorded.app_version.max(common.min(limit.app_version));
        // The binary to which the operator can still roll back may have an older library.
        let can_roll_back = app_version < self.leader.forwarding.app_info.version;
        let protocol_limit = if can_roll_back { 0 } else { limit.protocol_version };
        let protocol_version =
            node.common_protocol_version().min(protocol_limit.max(FIRST_PROTOCOL_VERSION));
        let mut supported = SupportedVersions {
            protocol_version: recorded.protocol_version.max(protocol_version),
            app_version,
        };
        if is_new {
            // Even a member that has not responded runs this library, because it has a store.
            supported.protocol_version = supported.protocol_version.max(FIRST_PROTOCOL_VERSION);
            return if common > 0 { supported } else { recorded };
        }
        supported
    }

    fn is_leader_too_new(&self) -> bool {
        let report = self.leader.node.report();
        let delay = self.delay_timeouts * self.leader.node.election_timeout();
        !report.peers.is_empty() && Duration::from_millis(report.leader_age_ms) < delay
    }

    /// Returns the version with which a new group starts, or 0 if it must wait.
    ///
    /// The group must not depend on a member that is down, such as a learner that has never been
    /// started, nor serve a schema that is older than all its binaries. After one election timeout,
    /// it therefore takes the lowest version that was reported. If the missing member turns out to
    /// be older, that member halts.
    fn first_app_version(&self) -> u32 {
        let node = self.leader.node.inner();
        let common_version = node.common_version();
        let timeout = node.election_timeout();
        let is_final = common_version.reported_app_version == common_version.app_version
            || node.env.clock.now() >= self.started_at + timeout;
        if is_final { common_version.reported_app_version } else { 0 }
    }
}
