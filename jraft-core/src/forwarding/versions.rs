//! Version checks for rolling upgrades.
//!
//! The leader appends a command only if every member can decode and apply it. It also records in
//! the log which versions all members support.

use std::time::Duration;

use jraft_spi::message::SupportedVersions;
use jraft_spi::{PeerId, RaftError, Status, Term};

use super::envelope;
use super::member::Member;
use super::request_id::RequestId;
use crate::raft::state::membership::cluster_version::PROTOCOL_VERSION;

/// The maximum time by which the timestamp in a request ID may be ahead of the group time (the
/// clock that the members share through the log).
///
/// The dedup table cannot evict such an ID until the group time approaches its timestamp, so this
/// limits how long a client with a wrong clock can occupy a part of the table.
const MAX_ID_CLOCK_SKEW: Duration = Duration::from_secs(600);

/// What a member must support to apply a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Requirements {
    /// The library's protocol version.
    protocol_version: u32,
    app_version: u32,
    request_id: Option<RequestId>,
}

impl Requirements {
    /// Returns the requirements of a command. A command that has a request ID can be decoded only
    /// by members that support [`envelope::PROTOCOL_VERSION`].
    pub(super) const fn new(app_version: u32, request_id: Option<RequestId>) -> Self {
        Self {
            protocol_version: if request_id.is_none() { 1 } else { envelope::PROTOCOL_VERSION },
            app_version,
            request_id,
        }
    }

    /// Returns the requirements of a control entry: one that the library itself proposes, such as a
    /// state hash check.
    pub(super) const fn for_control_entry() -> Self {
        Self { protocol_version: envelope::PROTOCOL_VERSION, app_version: 1, request_id: None }
    }

    /// Checks on the leader that the command may be appended.
    ///
    /// # Errors
    /// - `EINVAL`: a member runs too old a version for the command (the message names that member),
    ///   or the request ID's timestamp is too far in the future.
    /// - `EBUSY`: a member's version has not been reported, or is not yet recorded in the log.
    /// - `EBUSY`: the leader does not know the group time yet. The command would be applied with a
    ///   stale time, so an application-level lease that it grants would expire early.
    pub(super) fn check(self, leader: &Member) -> Result<(), Status> {
        let node_impl = leader.node.inner();
        let clock = &leader.forwarding.clock;
        if let Some(id) = self.request_id
            && let Some(now) = clock.group_time(&leader.node)
            && id.created_at() - now > MAX_ID_CLOCK_SKEW
        {
            return Err(Status::new(RaftError::EINVAL, id.describe_lead(now)));
        }
        if !clock.all_members_support_current_protocol(&leader.node) {
            check_protocol_is_known(leader)?;
        }
        // Accept the command if all members can decode it and, according to the log, all of them
        // run the required application version. The code after this `if` block only chooses the
        // error.
        if (self.protocol_version < envelope::PROTOCOL_VERSION
            || clock.all_members_support_current_protocol(&leader.node))
            && self.app_version <= leader.forwarding.recorded_app_version()
        {
            if clock.needs_timestamp_but_lacks_time(&leader.node) {
                let message = "the leader does not know the group time yet";
                return Err(Status::new(RaftError::EBUSY, message));
            }
            return Ok(());
        }
        if self.app_version <= node_impl.cluster_app_version()
            && clock.all_members_support_current_protocol(&leader.node)
        {
            let message = "all members run the version that the command needs, but that version \
             cannot be recorded in the log until every member responds";
            return Err(Status::new(RaftError::EBUSY, message));
        }
        // The cluster version is the lowest version that any member runs, and `limiting_member` is
        // the member that runs it.
        let cluster_version = node_impl.cluster_version();
        let Some(peer) = cluster_version.limiting_member else {
            let message = "not all members have reported their versions yet";
            let not_all_reported = || Status::new(RaftError::EBUSY, message);
            return Err(cluster_version
                .unreported_member
                .as_ref()
                .map_or_else(not_all_reported, not_reported_error));
        };
        let message = if self.app_version > cluster_version.app_version {
            let version = self.app_version;
            let running_version = cluster_version.app_version;
            format!(
                "the command needs version {version}; {peer} runs version {running_version}: upgrade {peer} first, or remove it"
            )
        } else {
            format!(
                "the command needs a newer version of jraft than {peer} runs: upgrade \
                 {peer} first, or remove it"
            )
        };
        Err(Status::new(RaftError::EINVAL, message))
    }
}

/// Rejects commands while the leader cannot determine the group's protocol version.
///
/// In protocol versions older than [`envelope::PROTOCOL_VERSION`], commands carry no timestamp, so
/// the group time does not advance. If the leader assumed an old version and later found that the
/// group supports timestamps, the time would jump forward. Every lease that the application had
/// granted in between would expire at once.
fn check_protocol_is_known(leader: &Member) -> Result<(), Status> {
    if !leader.forwarding.has_startup_replay_ended() {
        return Err(Status::new(RaftError::EBUSY, "the leader is still replaying its log"));
    }
    leader
        .node
        .inner()
        .cluster_version()
        .unreported_member
        .map_or(Ok(()), |peer| Err(not_reported_error(&peer)))
}

fn not_reported_error(peer: &PeerId) -> Status {
    let message = format!("{peer} has not reported its version: start it, or remove it");
    Status::new(RaftError::EBUSY, message)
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
    let timeout_ms = node.inner().options.election_timeout_ms;
    let all_respond = || node.report().peers.iter().all(|peer| peer.last_contact_ms <= timeout_ms);
    if supported != recorded && all_respond() { supported } else { recorded }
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
            if let Some(time) = forwarding.clock.group_time(&leader.node)
                && (versions != recorded || !forwarding.clock.is_protocol_version_recorded())
            {
                // If the entry is rejected or lost, the next iteration retries.
                drop(leader.node.submit(envelope::raise_version(versions, time).into()).await);
            }
            env.sleep(POLL_INTERVAL).await;
        }
    });
}
