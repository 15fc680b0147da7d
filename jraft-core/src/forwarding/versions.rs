//! Version checks for rolling upgrades.
//!
//! The leader appends a command only if every member can decode and apply it. It also records in
//! the log which versions all members support.

use std::time::Duration;

use jraft_spi::message::SupportedVersions;
use jraft_spi::{PeerId, RaftError, Status, Term};

use super::envelope::{self, Envelope, RequestKey};
use super::member::Member;
use super::sessions::SESSIONS_VERSION;
use crate::fsm::GroupTime;
use crate::raft::state::membership::cluster_version::PROTOCOL_VERSION;

/// The maximum time by which the timestamp in a request ID may be ahead of the group time (the
/// clock that the members share through the log).
///
/// The dedup table cannot evict such an ID until the group time approaches its timestamp, so this
/// limits how long a client with a wrong clock can occupy a part of the table.
const MAX_ID_CLOCK_SKEW: Duration = Duration::from_secs(600);

/// The maximum time by which a session ID may be ahead of the group time. Members generate these
/// IDs, so the limit need not allow for wrong wall clocks.
const MAX_SESSION_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// What a member must support to apply a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Requirements {
    versions: SupportedVersions,
    key: Option<RequestKey>,
}

impl Requirements {
    pub(super) const fn for_command(envelope: &Envelope, app_version: u32) -> Self {
        let protocol_version = match envelope.key {
            None => 1,
            Some(RequestKey::Id(_)) => envelope::PROTOCOL_VERSION,
            Some(RequestKey::Call(_)) => SESSIONS_VERSION,
        };
        Self { versions: SupportedVersions { protocol_version, app_version }, key: envelope.key }
    }

    /// Returns the requirements of a control entry: one that the library itself proposes, such as a
    /// state hash check.
    pub(super) const fn for_control_entry() -> Self {
        let protocol_version = envelope::PROTOCOL_VERSION;
        Self { versions: SupportedVersions { protocol_version, app_version: 1 }, key: None }
    }
}

/// Why the leader does not append a command.
pub(super) enum Refusal {
    /// The leader will probably accept the command soon, so the commands behind it should wait.
    Temporary(Status),
    /// The command fails, so that it does not delay the commands behind it.
    Final(Status),
}

impl From<Refusal> for Status {
    fn from((Refusal::Temporary(status) | Refusal::Final(status)): Refusal) -> Self {
        status
    }
}

/// Checks on the leader that the commands of one batch may be appended.
pub(super) struct Admission<'a> {
    pub(super) leader: &'a Member,
    /// The timestamp of the batch, if it can have one.
    pub(super) time: Option<GroupTime>,
    /// The versions that the last admitted command required.
    admitted: Option<SupportedVersions>,
}

impl<'a> Admission<'a> {
    pub(super) fn new(leader: &'a Member) -> Self {
        Self { leader, time: leader.forwarding.clock.group_time(&leader.node), admitted: None }
    }

    /// Checks one command.
    ///
    /// # Errors
    /// - `EINVAL`: a member runs too old a version for the command (the message names that member),
    ///   or the request ID's timestamp is too far in the future.
    /// - `ESTALE`: the session ID is too far ahead of the group time, for example after a restore.
    /// - `EBUSY`: a member's version has not been reported, or is not yet recorded in the log.
    /// - `EBUSY`: the leader does not know the group time yet. The command would be applied with a
    ///   stale time, so an application-level lease that it grants would expire early.
    pub(super) fn check(&mut self, requirements: Requirements) -> Result<(), Refusal> {
        let Requirements { versions, key } = requirements;
        if let (Some(key), Some(now)) = (key, self.time) {
            let (id, max_skew, error) = match key {
                RequestKey::Id(id) => (id, MAX_ID_CLOCK_SKEW, RaftError::EINVAL),
                RequestKey::Call(call) => (call.session, MAX_SESSION_CLOCK_SKEW, RaftError::ESTALE),
            };
            if id.created_at() - now > max_skew {
                return Err(Refusal::Final(Status::new(error, id.describe_lead(now))));
            }
        }
        if self.admitted != Some(versions) {
            self.check_versions(versions)?;
            self.admitted = Some(versions);
        }
        Ok(())
    }

    fn check_versions(&self, required: SupportedVersions) -> Result<(), Refusal> {
        let Member { node, forwarding } = self.leader;
        let has_timestamps = forwarding.clock.all_members_support_current_protocol(node);
        if !has_timestamps {
            check_protocol_is_known(self.leader).map_err(Refusal::Temporary)?;
        }
        let mut usable = forwarding.recorded_versions();
        if has_timestamps {
            usable.protocol_version = usable.protocol_version.max(envelope::PROTOCOL_VERSION);
        }
        if required.min(usable) != required {
            return Err(version_refusal(self.leader, required));
        }
        if has_timestamps && self.time.is_none() {
            let message = "the leader does not know the group time yet";
            return Err(Refusal::Temporary(Status::new(RaftError::EBUSY, message)));
        }
        Ok(())
    }
}

/// Explains why the log does not record the `required` versions.
fn version_refusal(leader: &Member, required: SupportedVersions) -> Refusal {
    // The cluster version is the lowest version that any member runs, and `limiting_member` is the
    // member that runs it.
    let cluster_version = leader.node.inner().cluster_version();
    let status = if required.min(cluster_version.versions()) == required {
        let message = "all members run the version that the command needs, but that version \
                       cannot be recorded in the log until every member responds";
        Status::new(RaftError::EBUSY, message)
    } else if let Some(peer) = cluster_version.limiting_member {
        let (version, running_version) = (required.app_version, cluster_version.app_version);
        let need = if version > running_version {
            format!("version {version}; {peer} runs version {running_version}")
        } else {
            format!("a newer version of jraft than {peer} runs")
        };
        let message = format!("the command needs {need}: upgrade {peer} first, or remove it");
        return Refusal::Final(Status::new(RaftError::EINVAL, message));
    } else {
        let message = "not all members have reported their versions yet";
        let not_all_reported = || Status::new(RaftError::EBUSY, message);
        cluster_version.unreported_member.as_ref().map_or_else(not_all_reported, not_reported_error)
    };
    if all_members_respond(leader) { Refusal::Temporary(status) } else { Refusal::Final(status) }
}

fn all_members_respond(leader: &Member) -> bool {
    let timeout_ms = leader.node.options().election_timeout_ms;
    leader.node.report().peers.iter().all(|peer| peer.last_contact_ms <= timeout_ms)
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
