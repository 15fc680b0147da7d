//! Decides which group a process without data may enter.
//!
//! Terms of different histories cannot be compared, so nothing shows which of two groups is the
//! right one. The process remembers a node that has stopped responding, because it would otherwise
//! enter the other group during an outage of its own.

use std::collections::BTreeMap;

use jraft_consensus::NodeReport;
use jraft_spi::{HistoryId, PeerId};

/// Beyond this number of nodes, only those of a further history are remembered.
const MAX_NODES: usize = 1000;

/// The history of each node with data, as of the last survey to which it has responded.
#[derive(Default)]
pub(super) struct SeenHistories(BTreeMap<PeerId, SeenNode>);

#[derive(Clone, Copy)]
struct SeenNode {
    history: HistoryId,
    is_removed: bool,
}

impl SeenHistories {
    /// Records the nodes of a survey, and the leaders that have called this process.
    pub(super) fn update(
        &mut self,
        nodes: &BTreeMap<PeerId, NodeReport>,
        callers: Vec<(PeerId, HistoryId)>,
    ) {
        for (peer, history) in callers {
            self.insert(peer, SeenNode { history, is_removed: false });
        }
        for (peer, node) in nodes {
            // If a node was seen before and after a recovery, the absent ones were lost in it.
            let parent = node.latest_history_id.parent;
            if self.0.remove(peer).is_some_and(|old| parent != 0 && old.history.current == parent) {
                self.0.retain(|_, other| other.history.current != parent);
            }
        }
        for (peer, node) in nodes.iter().filter(|(_, node)| node.latest_history_id.latest() != 0) {
            let seen = SeenNode { history: node.latest_history_id, is_removed: node.removed };
            self.insert(peer.clone(), seen);
        }
    }

    fn insert(&mut self, peer: PeerId, node: SeenNode) {
        if self.0.len() < MAX_NODES || self.0.values().all(|seen| seen.history != node.history) {
            self.0.insert(peer, node);
        }
    }

    /// Returns the ID of the only history, once a leader has generated that.
    ///
    /// # Errors
    /// Returns a node of each of two groups.
    pub(super) fn only_history(&self) -> Result<Option<u64>, [&PeerId; 2]> {
        // A node that was removed before a recovery keeps the old ID, but can never lead or vote.
        let is_left_over = |seen: &SeenNode| {
            seen.is_removed
                && self.0.values().any(|other| other.history.parent == seen.history.current)
        };
        let nodes: Vec<_> = self.0.iter().filter(|(_, seen)| !is_left_over(seen)).collect();
        let Some((first, seen)) = nodes.iter().max_by_key(|(_, seen)| seen.history.current) else {
            return Ok(None);
        };
        let history = seen.history;
        // A recovered node has only the parent of the new ID, until that reaches it.
        let is_same = |other: HistoryId| match other.current {
            0 => other.parent == history.parent,
            current => current == history.current,
        };
        match nodes.iter().find(|(_, other)| !is_same(other.history)) {
            Some((second, _)) => Err([first, second]),
            None => Ok(Some(history.current).filter(|id| *id != 0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_consensus::NodeStatus;
    use jraft_consensus::health::report::new_report;
    use jraft_spi::LogId;

    use super::*;

    /// Records a survey of nodes, each with its current and its parent ID. Node `r` was removed.
    fn see(seen: &mut SeenHistories, nodes: &[(&str, u64, u64)]) -> Result<Option<u64>, String> {
        let report = |&(host, current, parent): &(&str, u64, u64)| {
            let peer: PeerId = format!("{host}:1").parse().unwrap();
            let mut node = new_report(NodeStatus::new("g".parse().unwrap(), peer.clone()));
            node.latest_history_id = HistoryId { current, parent, fork: LogId::NONE };
            node.removed = host == "r";
            (peer, node)
        };
        seen.update(&nodes.iter().map(report).collect(), /* callers */ Vec::new());
        seen.only_history().map_err(|[first, second]| format!("{first} {second}"))
    }

    #[test]
    fn second_group_is_remembered_until_its_nodes_report_otherwise() {
        let seen = &mut SeenHistories::default();
        assert_eq!(see(seen, &[("a", 0, 0)]), Ok(None));
        assert_eq!(see(seen, &[("a", 0, 0), ("b", 5, 0)]), Ok(Some(5)));
        assert_eq!(see(seen, &[("s", 7, 0)]), Err("s:1 b:1".to_owned()));
        assert_eq!(see(seen, &[("b", 5, 0)]), Err("s:1 b:1".to_owned()));
        assert_eq!(see(seen, &[("s", 0, 0)]), Ok(Some(5)));
    }

    #[test]
    fn leader_that_has_only_called_counts_as_seen() {
        let seen = &mut SeenHistories::default();
        seen.update(&BTreeMap::new(), vec![("a:1".parse().unwrap(), HistoryId::new(5))]);
        assert_eq!(see(seen, &[("s", 7, 0)]), Err("s:1 a:1".to_owned()));
    }

    #[test]
    fn restored_copy_of_group_is_second_group() {
        for staging in [("s", 0, 5), ("s", 7, 5)] {
            assert!(see(&mut SeenHistories::default(), &[("a", 5, 0), staging]).is_err());
        }
        assert!(see(&mut SeenHistories::default(), &[("r", 5, 0), ("s", 7, 0)]).is_err());
    }

    #[test]
    fn recovery_of_own_group_is_no_second_group() {
        let seen = &mut SeenHistories::default();
        assert_eq!(see(seen, &[("a", 5, 0), ("b", 5, 0), ("lost", 5, 0)]), Ok(Some(5)));
        assert_eq!(see(seen, &[("a", 0, 5), ("b", 0, 5)]), Ok(None));
        assert_eq!(see(seen, &[("a", 7, 5), ("r", 5, 0)]), Ok(Some(7)));
    }
}
