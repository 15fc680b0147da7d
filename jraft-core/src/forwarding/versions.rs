//! What all members can read, and remember: the leader takes nothing else into the log.

use std::time::Duration;

use jraft_spi::{PeerId, RaftError, Status, Term};

use super::envelope;
use super::member::Member;
use super::request_id::RequestId;

/// The id of a request may be ahead of the time of the group by so much. A group forgets the smallest ids, so with many of the year 3000 it would
/// forget all others at once. One member whose clock is wrong makes such ids.
const MAX_ID_CLOCK_SKEW: Duration = Duration::from_secs(600);

/// What a member needs to apply a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Requirements {
    /// Of this library.
    protocol_version: u32,
    /// Of the application.
    version: u32,
    request: Option<RequestId>,
}

impl Requirements {
    /// A command that needs this version of the application. With a request id, it needs more than a plain envelope.
    pub(super) const fn new(version: u32, request: Option<RequestId>) -> Self {
        Self { protocol_version: if request.is_none() { 1 } else { envelope::PROTOCOL_VERSION }, version, request }
    }

    /// An order of the library.
    pub(super) const fn control() -> Self {
        Self { protocol_version: envelope::PROTOCOL_VERSION, version: 1, request: None }
    }

    /// Asks the leader.
    ///
    /// # Errors
    /// EINVAL: a member cannot read it, and is named, or its id is from the future. EBUSY: a member has not said yet what it can read, or the leader
    /// does not know yet what time it is. A command that is applied at an old time would make things end too early.
    pub(super) fn check(self, leader: &Member) -> Result<(), Status> {
        let shared = leader.node.inner();
        let clock = &leader.forwarding.clock;
        if let Some((id, now)) = self.request.zip(clock.time(&leader.node))
            && id.created_at() - now > MAX_ID_CLOCK_SKEW
        {
            let ahead = id.created_at() - now;
            let text = format!("request {id} is {ahead:?} ahead of the time of the group");
            return Err(Status::new(RaftError::EINVAL, text));
        }
        if !clock.has_full_protocol(&leader.node) {
            check_protocol_is_known(leader)?;
        }
        if (self.protocol_version < envelope::PROTOCOL_VERSION || clock.has_full_protocol(&leader.node))
            && self.version <= leader.forwarding.version()
        {
            if clock.is_time_unknown(&leader.node) {
                let text = "the leader has not heard yet what time it is for the group";
                return Err(Status::new(RaftError::EBUSY, text));
            }
            return Ok(());
        }
        if self.version <= shared.common_app_version() && clock.has_full_protocol(&leader.node) {
            let text = "all members run the version that the command needs, but the log does not record it yet: that waits until every member responds";
            return Err(Status::new(RaftError::EBUSY, text));
        }
        let common = shared.common();
        let Some(last) = common.last else {
            let text = "not all members have reported their versions yet";
            let unknown = || Status::new(RaftError::EBUSY, text);
            return Err(common.silent.as_ref().map_or_else(unknown, not_reported));
        };
        let text = if self.version > common.app_version {
            let version = self.version;
            let runs = common.app_version;
            format!(
                "the command needs version {version}; {last} runs version {runs}: upgrade {last} first, or remove it"
            )
        } else {
            format!(
                "the command needs a newer version of jraft than {last} has: upgrade {last} first, or remove it"
            )
        };
        Err(Status::new(RaftError::EINVAL, text))
    }
}

/// Rejects commands while the leader cannot determine the group's protocol level.
///
/// Below [`envelope::PROTOCOL_VERSION`] commands carry no time. If the level then turned out to be higher, the
/// time would jump, and every lease granted meanwhile would expire at once.
fn check_protocol_is_known(leader: &Member) -> Result<(), Status> {
    if !leader.forwarding.has_replayed() {
        return Err(Status::new(RaftError::EBUSY, "the leader is still replaying its log"));
    }
    leader.node.inner().common().silent.map_or(Ok(()), |peer| Err(not_reported(&peer)))
}

fn not_reported(peer: &PeerId) -> Status {
    let text = format!("{peer} has not reported its version: start it, or remove it");
    Status::new(RaftError::EBUSY, text)
}

/// Returns the application version to record now. It rises only while all members respond: one that
/// is down may be on its way back to the old binary.
fn version_to_record(leader: &Member) -> u32 {
    let node = &leader.node;
    let recorded = leader.forwarding.version();
    let common = node.inner().common_app_version();
    let timeout_ms = node.inner().options.election_timeout_ms;
    let all_respond = || node.report().peers.iter().all(|peer| peer.last_contact_ms <= timeout_ms);
    if common > recorded && all_respond() { common } else { recorded }
}

/// How often a leader looks whether the last member is upgraded.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Records the protocol level and the application version in the log, once all members have them.
///
/// They then stay in force while members are down, even if all the others restart. Any entry with
/// a time records the level. Runs while this node leads `term` and has something to record.
pub(super) fn raise_version(leader: Member, term: Term) {
    let env = leader.node.inner().env.clone();
    env.clone().spawn_on_loop("versions", async move {
        let forwarding = &leader.forwarding;
        while !forwarding.clock.is_protocol_recorded() || forwarding.version() < forwarding.app_info.version {
            let status = leader.node.status();
            if !status.role.is_leader_like() || status.term != term {
                return;
            }
            let version = version_to_record(&leader);
            if let Some(time) = forwarding.clock.time(&leader.node)
                && (version > forwarding.version() || !forwarding.clock.is_protocol_recorded())
            {
                // Refused or lost, it is written again after the pause.
                drop(leader.node.submit(envelope::raise(version, time).into()).await);
            }
            env.sleep(POLL_INTERVAL).await;
        }
    });
}
