//! Decides whether two nodes have compatible log histories.
//!
//! `raft::handler::membership::cluster_id` describes the protocol.

use jraft_spi::{ClusterId, LogId, LogIndex};

/// The reason why a node rejects the requests of another one. Each error text is printed after the
/// name of the rejecting node, which is the subject of the sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HistoryMismatch {
    /// The sender's history forked from this node's history after this index.
    #[error(
        "has entries that the sender's group lost when it was recovered at index {0}, from a \
         backup or with reset-peers"
    )]
    EntriesAfterFork(LogIndex),
    /// This node's history forked from the sender's history, or from the parent of that history.
    #[error("was recovered from a backup or with reset-peers, separately from the sender")]
    Forked,
    #[error(
        "has the data directory or a backup of another group, or of this group before or after \
         another recovery"
    )]
    Unrelated,
}

/// Checks that a node with the ID `own` may process a request from a node with the ID `sender`.
/// `last` and `committed` describe the log of the receiving node.
pub(in crate::raft) fn check_history(
    own: ClusterId,
    last: LogId,
    committed: LogIndex,
    sender: ClusterId,
) -> Result<(), HistoryMismatch> {
    let is_same = own.current != 0 && own.current == sender.current;
    if is_same || own.latest() == 0 || sender.latest() == 0 {
        return Ok(());
    }
    if sender.parent == own.latest() {
        // A recovered candidate has no new cluster ID yet, and its fork point can still change.
        // Accept the request: the up-to-date check of RequestVote compares the logs.
        let is_before_fork =
            sender.current == 0 || (last <= sender.fork && committed <= sender.fork.index);
        return match is_before_fork {
            true => Ok(()),
            false => Err(HistoryMismatch::EntriesAfterFork(sender.fork.index)),
        };
    }
    let has_forked = own.parent != 0 && [sender.current, sender.parent].contains(&own.parent);
    Err(if has_forked { HistoryMismatch::Forked } else { HistoryMismatch::Unrelated })
}

/// Returns whether `logged`, an ID from a node's log, replaces the ID in the node's metadata.
/// Returns `false` if `logged` is unknown or belongs to an ancestor of `stored`.
pub(in crate::raft) fn supersedes(logged: ClusterId, stored: ClusterId) -> bool {
    // Until a leader generates the new cluster ID, `stored.fork` is provisional: it is this node's
    // last entry at the time of the recovery. The logged fork point can be lower if the node lost
    // entries after that.
    let is_result_of_recovery = stored.current == 0 && logged.parent == stored.parent;
    logged.current != 0
        && logged.current != stored.parent
        && (is_result_of_recovery || logged.fork >= stored.fork)
}

#[cfg(test)]
mod tests {
    use jraft_spi::Term;

    use super::HistoryMismatch::{EntriesAfterFork, Forked, Unrelated};
    use super::*;

    fn at(index: u64, term: u64) -> LogId {
        LogId::new(LogIndex(index), Term(term))
    }

    #[test]
    fn accepts_only_same_history_or_child() {
        let (root, foreign, fork) = (ClusterId::new(1), ClusterId::new(9), at(5, 2));
        let id = |current, parent| ClusterId { current, parent, fork };
        let (restored, child, sibling, grandchild) = (id(0, 1), id(2, 1), id(3, 1), id(4, 2));
        for (own, sender, expected) in [
            (root, root, Ok(())),
            (root, ClusterId::UNKNOWN, Ok(())),
            (ClusterId::UNKNOWN, root, Ok(())),
            (root, restored, Ok(())),
            (root, child, Ok(())),
            (restored, restored, Ok(())),
            (restored, child, Ok(())),
            (child, grandchild, Ok(())),
            (restored, root, Err(Forked)),
            (child, root, Err(Forked)),
            (child, restored, Err(Forked)),
            (child, sibling, Err(Forked)),
            (root, grandchild, Err(Unrelated)),
            (restored, grandchild, Err(Unrelated)),
            (grandchild, root, Err(Unrelated)),
            (root, foreign, Err(Unrelated)),
            (restored, foreign, Err(Unrelated)),
            (root, foreign.child(fork), Err(Unrelated)),
            (restored, foreign.child(fork), Err(Unrelated)),
            (foreign.child(fork), child, Err(Unrelated)),
        ] {
            let result = check_history(own, fork, fork.index, sender);
            assert_eq!(result, expected, "{own:?} receives from {sender:?}");
        }
    }

    #[test]
    fn follows_child_only_without_entries_after_fork() {
        let child = ClusterId { current: 2, parent: 1, fork: at(5, 2) };
        let rejected = Err(EntriesAfterFork(LogIndex(5)));
        for (last, committed, expected) in [
            (at(5, 2), 5, Ok(())),
            // The last entries are from an earlier term, and are not known to be committed.
            (at(9, 1), 3, Ok(())),
            (at(9, 1), 6, rejected),
            (at(6, 2), 0, rejected),
            (at(4, 3), 0, rejected),
        ] {
            let result = check_history(ClusterId::new(1), last, LogIndex(committed), child);
            assert_eq!(result, expected, "{last}, committed {committed}");
        }
    }
}
