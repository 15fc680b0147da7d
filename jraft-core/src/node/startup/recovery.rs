//! Detects at startup that a node has lost entries, votes or a snapshot.
//!
//! The storage reports corrupt files. In addition, the metadata, log and snapshot must be
//! consistent with each other, and a crash cannot make them inconsistent. The log worker never
//! writes an entry whose term is higher than the persisted term. A snapshot becomes the latest one
//! only after the log is durable up to the snapshot's last entry, or after a marker is written to
//! show that its installation is in progress.
//!
//! A node that has lost data could vote twice, or vote for a candidate that lacks committed
//! entries. It therefore starts with a new incarnation and with [`RaftMeta::lost_data`], and the
//! leader repairs it (`jraft_consensus::recovery::incarnation`).
//!
//! A loss in a shared log also affects groups that have not bootstrapped or joined yet. With
//! `lost_data` they never could, so a node without a term, entries and a snapshot gets only a new
//! incarnation, as on a new disk. A single voter is excepted, because it would at once replace its
//! lost state with an empty one.

use jraft_consensus::snapshot::OpenedSnapshot;
use jraft_spi::env::Env;
use jraft_spi::storage::{DATA_LOSS_REMEDY, RaftMeta, Recovered, StorageError};
use jraft_spi::{ConfigurationEntry, HistoryId, LogId, LogIndex, NodeId, Term};

use crate::worker::log::{LogThread, OpenedGroup};

/// Returns the metadata to start with. If the node has lost data, persists that fact first.
pub(crate) async fn recover_meta(
    id: &NodeId,
    env: &Env,
    log: &LogThread,
    opened: &OpenedGroup,
    stored: &Stored<'_>,
) -> Result<RaftMeta, StorageError> {
    let Some(loss) = stored.data_loss() else { return Ok(opened.meta.clone().unwrap_or_default()) };
    // The incarnation is not derived from stored state, because a second loss could revert that
    // state, and the same number would then be derived again. The time distinguishes restarts that
    // share a seeded generator.
    let purpose = format!("incarnation of {id} at {}", env.clock.now().as_nanos());
    let new_incarnation = env.rng.stream(&purpose)();
    let meta = stored.meta_after_loss(id, &loss, new_incarnation)?;
    log.record_data_loss(opened.slot, meta.clone()).await?;

    let consequence = if meta.lost_data {
        "has lost data, and does not vote until a leader has repaired it"
    } else {
        "may have lost data and has none left, so it starts as on a new disk"
    };
    slog::warn!(
        env.log, "this node {consequence}. See docs/tasks/corruption.md";
        "node" => %id, "reason" => loss
    );
    Ok(meta)
}

/// What the storage of a node contains at startup.
pub(crate) struct Stored<'a> {
    /// `None` if the metadata is missing or corrupt.
    pub(crate) meta: Option<&'a RaftMeta>,
    pub(crate) log: &'a Recovered,
    pub(crate) snapshot: &'a OpenedSnapshot,
    /// Whether the initial configuration has no other voter.
    pub(crate) bootstraps_alone: bool,
}

impl Stored<'_> {
    /// Describes what the node has lost. Returns `None` if its data is complete.
    fn data_loss(&self) -> Option<String> {
        self.log.data_loss.clone().or_else(|| self.gap()).or_else(|| self.meta_mismatch())
    }

    /// Fails if nothing shows that the group's leaders record the incarnation of `id`, which has
    /// suffered `loss`. Such leaders, for example SOFAJRaft nodes, would count the node toward the
    /// quorum although it may have forgotten its term, and would never readmit it.
    pub(crate) fn check_repairable(&self, id: &NodeId, loss: &str) -> Result<(), StorageError> {
        let NodeId { group, peer: me } = id;
        let conf = self.latest_conf();
        let has_history_id = self.meta.is_some_and(|meta| meta.history_id != HistoryId::UNKNOWN);
        let may_be_voter = conf.contains(me) || conf.id == LogId::NONE;
        if may_be_voter && conf.incarnation(me).is_none() && !has_history_id {
            return Err(StorageError::Other(format!(
                "member {me} of group {group} has lost data ({loss}), and cannot be repaired \
                 automatically because no leader has recorded its data directory. While the other \
                 members have a leader, delete only this group with \
                 `Runtime::destroy_stored_group`, and start it again. If the member has no other \
                 groups, you can instead {DATA_LOSS_REMEDY}"
            )));
        }
        Ok(())
    }

    /// Returns the metadata with which the node `id` starts after the loss `loss`.
    fn meta_after_loss(
        &self,
        id: &NodeId,
        loss: &str,
        new_incarnation: u64,
    ) -> Result<RaftMeta, StorageError> {
        let mut meta = self.meta.cloned().unwrap_or_default();
        if meta.term > Term::ZERO || self.last_index() > LogIndex::ZERO || self.bootstraps_alone {
            self.check_repairable(id, loss)?;
            meta.lost_data = true;
        }
        if meta.term < self.last_term() {
            meta.term = self.last_term();
            meta.voted_for = None;
        }
        if self.meta.is_none() {
            meta.history_id = self.latest_conf().history_id;
        }
        // The operator forced that configuration on the data as it was before the loss.
        meta.forced_conf = None;
        meta.incarnation = new_incarnation.max(1);
        meta.min_last_index = self.snapshot.last.id.index;
        Ok(meta)
    }

    /// Describes the gap between the snapshot and the log, if there is one. A gap is expected if a
    /// crash interrupted a snapshot installation, because the snapshot then replaces the log.
    fn gap(&self) -> Option<String> {
        let Recovered { first, last, .. } = *self.log;
        let snapshot_end = self.snapshot.last.id;
        if self.snapshot.is_install_interrupted || self.log.continues(snapshot_end) {
            return None;
        }
        Some(if snapshot_end.index == LogIndex::ZERO {
            format!("the log starts at index {first}, but there is no intact snapshot")
        } else if first > snapshot_end.index.next() {
            format!(
                "the log starts at index {first}, but the latest intact snapshot ends at \
                 {snapshot_end}"
            )
        } else {
            format!(
                "the latest snapshot ends at {snapshot_end}, but the log ends at index {last}: \
                 the log was lost"
            )
        })
    }

    /// Describes how the metadata contradicts the log and the snapshot, if it does.
    fn meta_mismatch(&self) -> Option<String> {
        let last = self.last_index();
        let last_term = self.last_term();
        match self.meta {
            None if last > LogIndex::ZERO => {
                Some(format!("term and vote are missing, but its log ends at index {last}"))
            }
            Some(RaftMeta { term, .. }) if last_term > *term => {
                Some(format!("the log ends in term {last_term}, but the metadata has term {term}"))
            }
            Some(RaftMeta { min_last_index, .. }) if last < *min_last_index => Some(format!(
                "the log ends at index {last}, and the snapshot up to {min_last_index} was lost"
            )),
            _ => None,
        }
    }

    fn last_index(&self) -> LogIndex {
        self.log.last.max(self.snapshot.last.id.index)
    }

    fn last_term(&self) -> Term {
        let log_term = self.log.terms.last().map(|&(_, term)| term).unwrap_or_default();
        log_term.max(self.snapshot.last.id.term)
    }

    /// Returns the latest configuration in the log or the snapshot.
    pub(crate) fn latest_conf(&self) -> ConfigurationEntry {
        self.conf_at(LogIndex(u64::MAX))
    }

    /// Returns the configuration that is in effect at `index`, or at the snapshot if that is later.
    pub(crate) fn conf_at(&self, index: LogIndex) -> ConfigurationEntry {
        self.log.conf_at(self.snapshot.last.clone(), index)
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::storage::ForcedConfiguration;
    use jraft_spi::{Configuration, LogEntry, PeerId};

    use super::*;

    const HISTORY_ID: HistoryId = HistoryId { current: 5, ..HistoryId::UNKNOWN };

    fn peer(text: &str) -> PeerId {
        text.parse().unwrap()
    }

    /// Returns a log with one configuration entry of term 3, which records only the incarnation of
    /// `a:1`.
    fn log() -> Recovered {
        let id = LogId::new(LogIndex(1), Term(3));
        let members = "a:1,b:1,l:1/learner".parse().unwrap();
        let mut conf = ConfigurationEntry::new(id, members, Configuration::default());
        conf.record_incarnation(&peer("a:1"), 1);
        conf.history_id = HISTORY_ID;
        let mut log = Recovered::empty();
        log.push(&LogEntry::configuration(id, conf.to_peers()));
        log
    }

    fn meta_after_loss(me: &str, meta: Option<&RaftMeta>) -> Result<RaftMeta, StorageError> {
        meta_after_loss_in(&log(), me, meta)
    }

    fn meta_after_loss_in(
        log: &Recovered,
        me: &str,
        meta: Option<&RaftMeta>,
    ) -> Result<RaftMeta, StorageError> {
        let snapshot = &OpenedSnapshot::default();
        let stored = Stored { meta, log, snapshot, bootstraps_alone: me == "alone:1" };
        let id = NodeId { group: "g".parse().unwrap(), peer: peer(me) };
        stored.meta_after_loss(&id, "a loss", /* new_incarnation */ 9)
    }

    #[test]
    fn node_without_term_or_entries_starts_as_on_new_disk() {
        let after_loss = |meta| meta_after_loss_in(&Recovered::empty(), "a:1", meta);
        let mut expected = RaftMeta::default();
        expected.incarnation = 9;
        assert_eq!(after_loss(None).unwrap(), expected);
        assert!(meta_after_loss_in(&Recovered::empty(), "alone:1", None).is_err());
        // An interrupted restore leaves this flag.
        expected.lost_data = true;
        assert_eq!(after_loss(Some(&expected)).unwrap(), expected);
        // This node may have acknowledged entries of a SOFAJRaft leader.
        let with_term = RaftMeta::new(Term(1), None);
        let error = after_loss(Some(&with_term)).unwrap_err().to_string();
        assert!(error.starts_with("member a:1 of group g has lost data"), "{error}");
    }

    #[test]
    fn rebuilds_lost_metadata_from_log() {
        let mut expected = RaftMeta::new(Term(3), None);
        (expected.history_id, expected.incarnation, expected.lost_data) = (HISTORY_ID, 9, true);
        assert_eq!(meta_after_loss("a:1", None).unwrap(), expected);
    }

    #[test]
    fn keeps_term_and_vote_but_not_forced_configuration() {
        let mut meta = RaftMeta::new(Term(4), Some(peer("b:1")));
        let mut expected = meta.clone();
        (expected.incarnation, expected.lost_data) = (9, true);
        let members = "a:1".parse().unwrap();
        meta.forced_conf = Some(ForcedConfiguration { members, up_to_term: Term(3) });
        assert_eq!(meta_after_loss("a:1", Some(&meta)).unwrap(), expected);
    }

    #[test]
    fn detects_loss_of_snapshot_after_loss_of_log() {
        let id = NodeId { group: "g".parse().unwrap(), peer: peer("a:1") };
        let log = &log();
        let mut snapshot = OpenedSnapshot::default();
        snapshot.last = log.configurations[0].clone();
        snapshot.last.id.index = LogIndex(7);
        let meta = RaftMeta::new(Term(3), None);
        let stored =
            Stored { meta: Some(&meta), log, snapshot: &snapshot, bootstraps_alone: false };
        let loss = stored.data_loss().unwrap();
        let meta = stored.meta_after_loss(&id, &loss, /* new_incarnation */ 9).unwrap();

        let stored = Stored { meta: Some(&meta), snapshot: &OpenedSnapshot::default(), ..stored };
        let loss = stored.data_loss().unwrap();
        assert_eq!(loss, "the log ends at index 1, and the snapshot up to 7 was lost");

        let meta = stored.meta_after_loss(&id, &loss, /* new_incarnation */ 10).unwrap();
        assert_eq!(Stored { meta: Some(&meta), ..stored }.data_loss(), None);
    }

    #[test]
    fn voter_without_recorded_incarnation_needs_history_id() {
        let mut meta = RaftMeta::new(Term(3), None);
        for meta in [None, Some(&meta)] {
            let error = meta_after_loss("b:1", meta).unwrap_err().to_string();
            assert!(error.contains("(a loss)") && error.contains(DATA_LOSS_REMEDY), "{error}");
        }
        meta.history_id = HISTORY_ID;
        assert!(meta_after_loss("b:1", Some(&meta)).unwrap().lost_data);
        assert!(meta_after_loss("l:1", None).unwrap().lost_data, "a learner has no incarnation");
    }
}
