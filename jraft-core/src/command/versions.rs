//! Version checks for rolling upgrades.
//!
//! The leader appends a command only if every member can decode and apply it. It also records in
//! the log which versions all members support. The tests
//! `stopped_old_member_blocks_version_until_removed` and
//! `recorded_version_persists_while_member_is_down` check this.

use std::time::Duration;

use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use jraft_spi::message::SupportedVersions;
use jraft_spi::{RaftError, Status, Term};

use super::envelope::{self, RequestKey};
use super::member::Member;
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
/// - `EINVAL`: a member runs a lower version. The message names that member.
/// - `EBUSY`: a member's version has not been reported, or is not yet recorded in the log.
pub(super) fn check_app_version(leader: &Member, required: u32) -> Result<(), Refusal> {
    if required <= leader.forwarding.recorded_app_version() {
        return Ok(());
    }
    // The cluster version is the lowest version that any member runs, and `limiting_member` is the
    // member that runs it.
    let cluster_version = leader.node.inner().cluster_version();
    let running = cluster_version.app_version;
    let status = if required <= running {
        let message = "all members run the version that the command needs, but that version \
                       cannot be recorded in the log until every member responds";
        Status::new(RaftError::EBUSY, message)
    } else if let Some(peer) = cluster_version.limiting_member {
        let message = format!(
            "the command needs version {required}; {peer} runs version {running}: upgrade {peer} \
             first, or remove it"
        );
        return Err(Refusal::Final(Status::new(RaftError::EINVAL, message)));
    } else if let Some(peer) = cluster_version.unreported_member {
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

fn all_members_respond(leader: &Member) -> bool {
    let timeout_ms = leader.node.options().election_timeout_ms;
    leader.node.report().peers.values().all(|peer| peer.last_contact_ms <= timeout_ms)
}

/// Returns the versions to record in the log now. They exceed the versions already recorded only if
/// all members are responding, because a member that is down may be in the middle of a rollback to
/// the old binary.
fn versions_to_record(leader: &Member, recorded: SupportedVersions) -> SupportedVersions {
    let node = &leader.node;
    let supported = SupportedVersions {
        protocol_version: recorded.protocol_version.max(node.inner().cluster_protocol_version()),
        app_version: recorded.app_version.max(node.inner().cluster_app_version()),
    };
    if supported != recorded && all_members_respond(leader) { supported } else { recorded }
}

/// How often the leader checks whether all members are upgraded.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Spawns a task that records the protocol and application versions in the log once all members
/// support them.
///
/// With the versions in the log, a leader knows them even after a restart, when some members may be
/// down and unable to report theirs. The entry also marks the position in the log from which the
/// replicated state follows the rules of the new versions. The task runs while this node is leader
/// in `term` and has a version to record.
pub(super) fn spawn_version_recorder(leader: Member, term: Term) {
    let env = leader.node.inner().env.clone();
    env.clone().spawn_on_loop("version recorder", async move {
        let forwarding = &leader.forwarding;
        while forwarding.recorded_versions().protocol_version < PROTOCOL_VERSION
            || forwarding.recorded_app_version() < forwarding.app_info.version
        {
            let status = leader.node.status();
            if !status.role.is_leader_like() || status.term != term {
                return;
            }
            let recorded = forwarding.recorded_versions();
            let versions = versions_to_record(&leader, recorded);
            if let Some(time) = leader.node.inner().group_time()
                && versions != recorded
            {
                // If the entry is rejected or lost, the next iteration retries.
                let result =
                    leader.node.submit(envelope::raise_version(versions, time).into()).await;
                if result.is_committed() && versions.app_version > recorded.app_version.max(1) {
                    slog::info!(env.log, "raised the application version of the group";
                        "version" => versions.app_version);
                }
            }
            env.sleep(POLL_INTERVAL).await;
        }
    });
}
