//! A configuration with its position in the log. Corresponds to SOFAJRaft's `ConfigurationEntry`.

use super::{Configuration, HistoryId};
use crate::entity::{EntryPeers, EntryType, LogEntry, LogId, PeerId, PeerMap};

/// An incarnation that matches no data directory.
const NO_DIRECTORY: u64 = u64::MAX;

/// A configuration and the ID of the log entry that holds it.
///
/// During a membership change this is a joint configuration, and also holds the old members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConfigurationEntry {
    /// The ID of the log entry that holds this configuration. If the configuration comes from a
    /// snapshot, the ID of the snapshot's last entry.
    pub id: LogId,
    /// The current members; in a joint configuration, the new ones.
    pub conf: Configuration,
    /// The old members of a joint configuration; otherwise empty.
    pub old_conf: Configuration,
    /// The [incarnation](Self::incarnation) of each voter for which it is known.
    #[doc(hidden)]
    pub incarnations: PeerMap<u64>,
    /// The ID that distinguishes this group from others with the same name.
    pub history_id: HistoryId,
}

impl ConfigurationEntry {
    /// Creates an entry without incarnations or history ID. `old_conf` is empty unless the
    /// configuration is joint.
    pub fn new(id: LogId, conf: Configuration, old_conf: Configuration) -> Self {
        Self { id, conf, old_conf, ..Self::default() }
    }

    /// Extracts the configuration from a log entry. Returns `None` for other entry types.
    pub fn from_entry(entry: &LogEntry) -> Option<Self> {
        if entry.kind != EntryType::Configuration {
            return None;
        }
        let members = entry.conf.as_deref()?;
        let conf = Configuration::new(members.peers.clone(), members.learners.clone());
        let old_conf = Configuration::new(members.old_peers.clone(), members.old_learners.clone());
        let mut conf_entry = Self::new(entry.id, conf, old_conf);
        conf_entry.decode_incarnations_and_history_id(&members.incarnations);
        Some(conf_entry)
    }

    /// Returns the member lists to store in a log entry. As in SOFAJRaft, old learners are omitted.
    pub fn to_peers(&self) -> EntryPeers {
        EntryPeers {
            peers: self.conf.peers().to_vec(),
            old_peers: self.old_conf.peers().to_vec(),
            learners: self.conf.learners().to_vec(),
            old_learners: Vec::new(),
            incarnations: self.encode_incarnations_and_history_id(),
        }
    }

    /// Returns the incarnation of the voter `peer`, or `None` if it is unknown, as for a SOFAJRaft
    /// node.
    ///
    /// An incarnation is a number that identifies the data directory with which the voter joined
    /// the group. A voter that later reports a different incarnation has lost its persisted votes
    /// and entries.
    pub fn incarnation(&self, peer: &PeerId) -> Option<u64> {
        self.incarnations.get(peer).copied()
    }

    /// Returns whether `incarnation` matches the one recorded for `peer`. Also returns `true` if no
    /// incarnation is recorded for `peer`, or if `incarnation` is 0 (not reported).
    pub fn matches_incarnation(&self, peer: &PeerId, incarnation: u64) -> bool {
        incarnation == 0 || self.incarnation(peer).is_none_or(|expected| expected == incarnation)
    }

    /// Records the incarnation of `peer`. Does nothing if one is already recorded, `incarnation` is
    /// 0, or `peer` is not a voter.
    pub fn record_incarnation(&mut self, peer: &PeerId, incarnation: u64) {
        if incarnation != 0 && self.contains(peer) && !self.incarnations.contains_key(peer) {
            self.incarnations.insert(peer.clone(), incarnation);
        }
    }

    /// Copies from `previous` the incarnations of the voters that remain.
    pub fn inherit_incarnations(&mut self, previous: &Self) {
        for (peer, incarnation) in previous.incarnations.iter() {
            if *incarnation != NO_DIRECTORY {
                self.record_incarnation(peer, *incarnation);
            }
        }
    }

    /// Makes this configuration match no data directory, so that no node can campaign with it.
    /// Later configurations do not inherit that.
    #[doc(hidden)]
    pub fn exclude_all_directories(&mut self) {
        self.incarnations =
            self.list_peers().into_iter().map(|peer| (peer, NO_DIRECTORY)).collect();
    }

    /// Copies the incarnations and the history ID from `previous` if this entry lacks them.
    ///
    /// Configuration entries written by a SOFAJRaft leader contain neither. The previous history ID
    /// is still valid, and so are the incarnations of the voters that remain.
    pub fn inherit_missing(&mut self, previous: &Self) {
        if self.incarnations.is_empty() {
            self.inherit_incarnations(previous);
        }
        if self.history_id.current == 0 {
            self.history_id = previous.history_id;
        }
    }

    /// Encodes the incarnations and the history ID for [`EntryPeers::incarnations`].
    fn encode_incarnations_and_history_id(&self) -> Vec<u64> {
        if self.incarnations.is_empty() && self.history_id == HistoryId::UNKNOWN {
            return Vec::new();
        }
        let voters = self.list_peers();
        let incarnation = |peer: &PeerId| self.incarnation(peer).unwrap_or_default();
        voters.iter().map(incarnation).chain(self.history_id.to_wire()).collect()
    }

    /// Decodes the output of [`Self::encode_incarnations_and_history_id`].
    pub(crate) fn decode_incarnations_and_history_id(&mut self, values: &[u64]) {
        let voters = self.list_peers();
        for (peer, incarnation) in voters.iter().zip(values) {
            self.record_incarnation(peer, *incarnation);
        }
        self.history_id = HistoryId::from_wire(values.get(voters.len()..).unwrap_or_default());
    }

    /// Returns whether this is not a joint configuration.
    pub fn is_stable(&self) -> bool {
        self.old_conf.is_empty()
    }

    /// Returns whether there is at least one voter, and no peer is both a voter and a learner
    /// across the new and old configurations.
    pub fn is_valid(&self) -> bool {
        !self.conf.is_empty() && !self.list_peers().iter().any(|peer| self.is_learner(peer))
    }

    /// Returns whether `peer` is a voter in the new or the old configuration.
    pub fn contains(&self, peer: &PeerId) -> bool {
        self.conf.contains(peer) || self.old_conf.contains(peer)
    }

    /// Returns whether `peer` is a learner in the new or the old configuration.
    pub fn is_learner(&self, peer: &PeerId) -> bool {
        self.conf.is_learner(peer) || self.old_conf.is_learner(peer)
    }

    /// Returns the new voters followed by the old ones, without duplicates.
    pub fn list_peers(&self) -> Vec<PeerId> {
        union(self.conf.peers(), self.old_conf.peers())
    }

    /// Returns the new learners followed by the old ones, without duplicates.
    pub fn list_learners(&self) -> Vec<PeerId> {
        union(self.conf.learners(), self.old_conf.learners())
    }
}

fn union(new: &[PeerId], old: &[PeerId]) -> Vec<PeerId> {
    let mut peers: Vec<PeerId> = Vec::with_capacity(new.len() + old.len());
    for peer in new.iter().chain(old) {
        if !peers.contains(peer) {
            peers.push(peer.clone());
        }
    }
    peers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entity::{LogIndex, Term};

    fn entry(conf: &str, old_conf: &str) -> ConfigurationEntry {
        let parse = |text| Configuration::parse_lenient(text).unwrap_or_default();
        let id = LogId::new(LogIndex(3), Term(1));
        ConfigurationEntry::new(id, parse(conf), parse(old_conf))
    }

    fn to_strings(peers: &[PeerId]) -> Vec<String> {
        peers.iter().map(ToString::to_string).collect()
    }

    // SOFAJRaft: ConfigurationEntryTest.testStuffMethods, ConfigurationEntryTest.testIsValid,
    // ConfigurationEntryTest.testIsStable
    #[test]
    fn is_stable_unless_joint() {
        assert!(entry("a:1", "").is_stable());
        assert!(!entry("a:1", "b:1").is_stable());
    }

    #[test]
    fn joint_configuration_includes_both_member_lists() {
        // The full format of a peer is `host:port:index:priority`. Comparisons ignore the priority.
        let entry = entry("a:1,b:1::5,l:1/learner", "b:1,c:1,m:1/learner");
        assert_eq!(to_strings(&entry.list_peers()), ["a:1", "b:1::5", "c:1"]);
        assert_eq!(to_strings(&entry.list_learners()), ["l:1", "m:1"]);
        let peer = |text: &str| text.parse().unwrap();
        for voter in ["a:1", "b:1::9", "c:1"] {
            assert!(entry.contains(&peer(voter)) && !entry.is_learner(&peer(voter)), "{voter}");
        }
        for learner in ["l:1", "m:1"] {
            assert!(
                !entry.contains(&peer(learner)) && entry.is_learner(&peer(learner)),
                "{learner}"
            );
        }
    }

    #[test]
    fn peer_cannot_be_voter_and_learner() {
        for (conf, old_conf, valid) in [
            ("a:1", "", true),
            ("", "", false),
            ("", "a:1", false),
            ("a:1,b:1/learner", "c:1", true),
            ("a:1,a:1/learner", "", false),
            ("a:1,b:1/learner", "b:1", false),
            ("a:1", "b:1,a:1/learner", false),
            ("a:1", "b:1,b:1/learner", false),
        ] {
            assert_eq!(entry(conf, old_conf).is_valid(), valid, "{conf} {old_conf}");
        }
    }

    #[test]
    fn matches_only_recorded_incarnation() {
        let mut joint = entry("a:1,b:1,l:1/learner", "a:1,c:1");
        let (old_voter, new_voter): (PeerId, PeerId) =
            ("c:1".parse().unwrap(), "b:1".parse().unwrap());
        joint.record_incarnation(&old_voter, 7);
        joint.record_incarnation(&old_voter, 8);
        joint.record_incarnation(&"l:1".parse().unwrap(), 9);
        assert_eq!(
            [7, 0, 8].map(|reported| joint.matches_incarnation(&old_voter, reported)),
            [true, true, false]
        );
        assert!(joint.matches_incarnation(&new_voter, 8));
        joint.history_id = HistoryId { current: 5, parent: 6, ..HistoryId::UNKNOWN };
        assert_eq!(
            joint.to_peers().incarnations,
            [0, 0, 7, 5, 6],
            "the voters' incarnations must precede the history ID"
        );
        let log_entry = LogEntry::configuration(joint.id, joint.to_peers());
        assert_eq!(ConfigurationEntry::from_entry(&log_entry).as_ref(), Some(&joint));
        let meta = crate::snapshot::snapshot_meta(&joint);
        assert_eq!(crate::snapshot::read_snapshot_meta(&meta).as_ref().unwrap(), &joint);
    }

    #[test]
    fn round_trips_through_log_entry() {
        let joint = entry("a:1,b:1,l:1/learner", "a:1,c:1");
        let log_entry = LogEntry::configuration(joint.id, joint.to_peers());
        assert_eq!(ConfigurationEntry::from_entry(&log_entry), Some(joint));
        assert_eq!(ConfigurationEntry::from_entry(&LogEntry::no_op(LogId::NONE)), None);
        let with_old_learner = entry("a:1", "b:1,m:1/learner");
        assert!(with_old_learner.to_peers().old_learners.is_empty());
    }
}
