//! A node's persistent metadata, and its encoding as SOFAJRaft's `StablePBMeta` message.

use prost::Message;

use super::StorageError;
use crate::conf::{Configuration, HistoryId};
use crate::entity::{LogIndex, ParseError, PeerId, Term, crc32};
use crate::message::{StartMethod, TermIds};
use crate::pb;

/// The state that a node persists outside its log: its term and vote, and the other values that
/// Raft's safety depends on after a restart. Those values are not a stable API, but
/// [`encode`](Self::encode) and [`decode`](Self::decode) preserve them.
///
/// A [`RaftMetaStorage`](super::RaftMetaStorage) stores it in the form of [`Self::encode`].
///
/// # Examples
///
/// ```
/// use jraft_spi::{Term, storage::RaftMeta};
///
/// let meta = RaftMeta::new(Term(3), Some("10.0.0.1:8081".parse()?));
/// assert_eq!(RaftMeta::decode(&meta.encode())?, meta);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftMeta {
    /// The current term.
    pub term: Term,
    /// The candidate that this node voted for in the current term.
    pub voted_for: Option<PeerId>,
    /// The duration of the longest leader lease that this node has granted and that may still be
    /// valid, in milliseconds. After a restart, the node waits for this duration before it votes or
    /// campaigns.
    #[doc(hidden)]
    pub longest_lease_ms: u64,
    /// The history ID from the latest committed configuration.
    #[doc(hidden)]
    pub history_id: HistoryId,
    /// A configuration that an operator has forced, and that is not in the log yet.
    #[doc(hidden)]
    pub forced_conf: Option<ForcedConfiguration>,
    /// Overrides the node's [incarnation](crate::ConfigurationEntry::incarnation) (the random ID of
    /// its data directory). The node generates this value when it detects that it has lost data.
    /// Until then it is 0, and the node uses the incarnation that the log storage reports.
    #[doc(hidden)]
    pub incarnation: u64,
    /// Whether the node has lost entries or votes, and has not seen a committed configuration with
    /// its new incarnation since. Such a node does not vote.
    #[doc(hidden)]
    pub lost_data: bool,
    /// The index that the log or the snapshot must reach at the next start, or 0.
    ///
    /// A node that has lost the end of its log sets this to the last index of its snapshot. The
    /// rest of the log looks complete, so nothing else would reveal a later loss of that snapshot.
    #[doc(hidden)]
    pub min_last_index: LogIndex,
    /// A detected log divergence. While this field is set, the node does not participate in the
    /// group, so that the leader's conflicting entries cannot overwrite the node's log.
    #[doc(hidden)]
    pub divergence: Option<LogDivergence>,
    /// How the node was started. `None` if no running node has written the metadata yet, as after a
    /// restore from a backup.
    #[doc(hidden)]
    pub start_method: Option<StartMethod>,
    /// The address at which a leader has last confirmed this node as a member. Set only if the node
    /// has seeds. It keeps a removed member from joining again.
    #[doc(hidden)]
    pub confirmed_as: Option<PeerId>,
    /// The member that was running when this node started with a copy of its data directory. The
    /// node then does not take that member's place.
    #[doc(hidden)]
    pub copy_of: Option<PeerId>,
    /// Whether the node has joined as a new member to become a voter, and is not one yet.
    #[doc(hidden)]
    pub seeks_vote: bool,
    /// The history ID with which a restore has left the node. It identifies the backup, also after
    /// later recoveries.
    #[doc(hidden)]
    pub restored_as: HistoryId,
    /// The IDs of the latest terms.
    #[doc(hidden)]
    pub term_ids: TermIds,
    /// The index at which the node's state hash has differed from the group's, or 0. Until a repair
    /// clears this, the node's state machine is halted.
    #[doc(hidden)]
    pub hash_differed_at: LogIndex,
    /// The index at which the members' states have differed without a known right one, or 0.
    #[doc(hidden)]
    pub mismatch_at: LogIndex,
    /// The entry for which the node's replay had another result than the leader, or 0. The node
    /// serves no reads until it has applied that entry.
    #[doc(hidden)]
    pub replay_differed_at: LogIndex,
    /// The group time at which the machine of a single voter booted.
    #[doc(hidden)]
    pub time_at_boot: Option<TimeAtBoot>,
}

/// The group time at which a machine booted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct TimeAtBoot {
    /// See [`Boot::id`](crate::env::Boot::id).
    pub boot_id: u64,
    /// The group time minus the uptime, in microseconds.
    pub micros: i64,
}

/// Records that a leader sent an entry that conflicts with an entry committed on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct LogDivergence {
    /// The leader that sent the conflicting entry.
    pub leader: PeerId,
    /// The index of the conflict.
    pub index: LogIndex,
}

/// A configuration that an operator has forced after permanent quorum loss.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct ForcedConfiguration {
    /// The new members.
    pub members: Configuration,
    /// The forced configuration overrides every configuration in the log whose term is at most
    /// `up_to_term`. It stops applying when a leader of a later term appends a configuration.
    ///
    /// The bound is a term because an index would not work: a configuration that is loaded from a
    /// snapshot takes the snapshot's last index, and would then appear newer than it is.
    pub up_to_term: Term,
}

impl RaftMeta {
    /// Creates metadata with a term and a vote. All other fields have their default values.
    pub fn new(term: Term, voted_for: Option<PeerId>) -> Self {
        Self { term, voted_for, ..Self::default() }
    }

    /// Encodes all fields as a `StablePBMeta` message.
    ///
    /// The message ends with a CRC-32, which SOFAJRaft ignores. A term above [`Term::MAX`] is
    /// encoded, but [`decode`](Self::decode) rejects it.
    pub fn encode(&self) -> Vec<u8> {
        let vote = self.voted_for.clone().unwrap_or_else(PeerId::empty);
        let message = pb::StablePbMeta {
            term: Some(self.term.0.cast_signed()),
            votedfor: Some(vote.to_string()),
            longest_lease_ms: Some(self.longest_lease_ms).filter(|ms| *ms != 0),
            history_id: self.history_id.to_wire().collect(),
            incarnation: Some(self.incarnation).filter(|incarnation| *incarnation != 0),
            lost_data: self.lost_data.then_some(true),
            min_last_index: Some(self.min_last_index.0).filter(|index| *index != 0),
            forced_conf: self.forced_conf.as_ref().map(|forced| forced.members.to_string()),
            forced_conf_term: self.forced_conf.as_ref().map(|forced| forced.up_to_term.0),
            diverged_leader: self
                .divergence
                .as_ref()
                .map(|divergence| divergence.leader.to_string()),
            diverged_index: self.divergence.as_ref().map(|divergence| divergence.index.0),
            start_method: self.start_method.map(|method| method as u64),
            confirmed_as: self.confirmed_as.as_ref().map(PeerId::to_string),
            copy_of: self.copy_of.as_ref().map(PeerId::to_string),
            seeks_vote: self.seeks_vote.then_some(true),
            restored_as: self.restored_as.to_wire().collect(),
            term_ids: self.term_ids.to_wire().collect(),
            hash_differed_at: Some(self.hash_differed_at.0).filter(|index| *index != 0),
            mismatch_at: Some(self.mismatch_at.0).filter(|index| *index != 0),
            replay_differed_at: Some(self.replay_differed_at.0).filter(|index| *index != 0),
            boot_id: self.time_at_boot.map(|time| time.boot_id),
            time_at_boot_us: self.time_at_boot.map(|time| time.micros),
            checksum: None,
        };
        let mut bytes = message.encode_to_vec();
        bytes.extend(checksum_field(crc32(&bytes)));
        bytes
    }

    /// Decodes the output of [`encode`](Self::encode), or a message written by SOFAJRaft.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Malformed`] for corrupt input, or a term above [`Term::MAX`].
    pub fn decode(bytes: &[u8]) -> Result<Self, StorageError> {
        let message = pb::StablePbMeta::decode(bytes).map_err(malformed)?;
        if let Some(checksum) = message.checksum
            && bytes.strip_suffix(&checksum_field(checksum)[..]).map(crc32) != Some(checksum)
        {
            return Err(malformed("checksum mismatch"));
        }
        let (Some(term), Some(vote)) = (message.term, message.votedfor) else {
            return Err(malformed("missing term or vote"));
        };
        let term = u64::try_from(term).map_err(|_| malformed(format!("negative term {term}")))?;
        let vote: PeerId = parse_field("vote", &vote)?;
        let mut meta = Self::new(Term(term), Some(vote).filter(|vote| !vote.is_empty()));
        meta.longest_lease_ms = message.longest_lease_ms.unwrap_or_default();
        meta.history_id = HistoryId::from_wire(&message.history_id);
        meta.restored_as = HistoryId::from_wire(&message.restored_as);
        meta.term_ids = TermIds::from_wire(&message.term_ids);
        meta.seeks_vote = message.seeks_vote.unwrap_or_default();
        meta.incarnation = message.incarnation.unwrap_or_default();
        meta.lost_data = message.lost_data.unwrap_or_default();
        meta.min_last_index = LogIndex(message.min_last_index.unwrap_or_default());
        meta.hash_differed_at = LogIndex(message.hash_differed_at.unwrap_or_default());
        meta.mismatch_at = LogIndex(message.mismatch_at.unwrap_or_default());
        meta.replay_differed_at = LogIndex(message.replay_differed_at.unwrap_or_default());
        if let Some(number) = message.start_method {
            let unknown = || malformed(format!("unknown start method {number}"));
            meta.start_method = Some(StartMethod::from_number(number).ok_or_else(unknown)?);
        }
        if let Some((members, term)) = message.forced_conf.zip(message.forced_conf_term) {
            let members = parse_field("forced configuration", &members)?;
            meta.forced_conf = Some(ForcedConfiguration { members, up_to_term: Term(term) });
        }
        if let Some((leader, index)) = message.diverged_leader.zip(message.diverged_index) {
            let leader = parse_field("diverged leader", &leader)?;
            meta.divergence = Some(LogDivergence { leader, index: LogIndex(index) });
        }
        if let Some(address) = message.confirmed_as {
            meta.confirmed_as = Some(parse_field("confirmed address", &address)?);
        }
        if let Some(address) = message.copy_of {
            meta.copy_of = Some(parse_field("original member", &address)?);
        }
        if let Some((boot_id, micros)) = message.boot_id.zip(message.time_at_boot_us) {
            meta.time_at_boot = Some(TimeAtBoot { boot_id, micros });
        }
        if meta.term > Term::MAX {
            return Err(malformed(format!("term {term} exceeds the maximum term {}", Term::MAX)));
        }
        Ok(meta)
    }
}

fn parse_field<T>(field: &str, text: &str) -> Result<T, StorageError>
where
    T: std::str::FromStr<Err = ParseError>,
{
    text.parse().map_err(|error| malformed(format!("invalid {field}: {error}")))
}

fn malformed(reason: impl std::fmt::Display) -> StorageError {
    StorageError::Malformed(format!("cannot decode the Raft metadata: {reason}"))
}

/// Encodes the checksum field, which is appended after all other fields.
fn checksum_field(checksum: u32) -> Vec<u8> {
    pb::StablePbMeta { checksum: Some(checksum), ..Default::default() }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns metadata with every field set. The struct literal fails to compile if a new field is
    /// not covered here.
    fn all_fields() -> RaftMeta {
        RaftMeta {
            term: Term(3),
            voted_for: Some("a:1".parse().unwrap()),
            longest_lease_ms: 9,
            history_id: HistoryId { current: 5, parent: 4, ..HistoryId::UNKNOWN },
            forced_conf: Some(ForcedConfiguration {
                members: "b:1".parse().unwrap(),
                up_to_term: Term(2),
            }),
            incarnation: 7,
            lost_data: true,
            min_last_index: LogIndex(6),
            start_method: Some(StartMethod::App),
            confirmed_as: Some("d:1".parse().unwrap()),
            copy_of: Some("e:1".parse().unwrap()),
            seeks_vote: true,
            restored_as: HistoryId::new(8),
            term_ids: TermIds::from_wire(&[2, 22, 3, 33]),
            hash_differed_at: LogIndex(4),
            mismatch_at: LogIndex(3),
            replay_differed_at: LogIndex(2),
            time_at_boot: Some(TimeAtBoot { boot_id: 10, micros: -11 }),
            divergence: Some(LogDivergence { leader: "c:1".parse().unwrap(), index: LogIndex(8) }),
        }
    }

    #[test]
    fn round_trips_every_field() {
        assert_eq!(RaftMeta::decode(&all_fields().encode()).unwrap(), all_fields());
    }

    #[test]
    fn encoding_is_stable() {
        let plain_meta = RaftMeta::new(Term(3), Some("a:1".parse().unwrap()));
        assert_eq!(plain_meta.encode(), b"\x08\x03\x12\x03a:1\xe5\x06\xef\xf7\xe0\x1d");
        let expected = b"\x08\x03\x12\x03\x61\x3a\x31\xa0\x06\x07\xa8\x06\x09\xb2\x06\x03\
            \x63\x3a\x31\xb8\x06\x08\xc8\x06\x05\xc8\x06\x04\xd2\x06\x03\x62\
            \x3a\x31\xd8\x06\x02\xe8\x06\x02\xf8\x06\x01\x80\x07\x06\
            \x8a\x07\x03\x64\x3a\x31\xc0\x07\x0a\xc8\x07\x15\xe5\x06\x84\x4f\xcd\x10";
        let earlier_fields = RaftMeta {
            copy_of: None,
            seeks_vote: false,
            restored_as: HistoryId::UNKNOWN,
            term_ids: TermIds::default(),
            ..all_fields()
        };
        let first_fields = RaftMeta {
            hash_differed_at: LogIndex::ZERO,
            mismatch_at: LogIndex::ZERO,
            replay_differed_at: LogIndex::ZERO,
            ..earlier_fields.clone()
        };
        assert_eq!(first_fields.encode(), expected);
        let bytes = earlier_fields.encode();
        assert_eq!(&bytes[expected.len() - 12..][..9], b"\xa0\x07\x04\xa8\x07\x03\xb0\x07\x02");
        let bytes = all_fields().encode();
        assert_eq!(&bytes[expected.len() - 12..][..9], b"\x92\x07\x03e:1\x98\x07\x01");
        let lists = b"\xd0\x07\x08\xd0\x07\0\xd8\x07\x02\xd8\x07\x16\xd8\x07\x03\xd8\x07\x21";
        assert!(bytes[..bytes.len() - 6].ends_with(lists));
    }

    #[test]
    fn rejects_corrupt_or_unusable_metadata() {
        let mut bytes = all_fields().encode();
        bytes[1] ^= 1;
        let decode_error = |bytes: &[u8]| RaftMeta::decode(bytes).unwrap_err().to_string();
        assert!(decode_error(&bytes).ends_with("checksum mismatch"));
        let term = Term::MAX.next();
        let bytes = RaftMeta::new(term, None).encode();
        assert!(decode_error(&bytes).contains("exceeds the maximum term"));
        assert!(decode_error(b"\x08\x03").ends_with("missing term or vote"));
    }
}
