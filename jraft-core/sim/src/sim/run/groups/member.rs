//! Checks that a member keeps what it has persisted, although other groups write to the same log.

use jraft_core::LogIndex;

/// What the data directory of a node must contain for one group. It outlives the node's processes.
#[derive(Default)]
pub(super) struct MemberRecord {
    /// Whether the directory contains the group. `None` if that is unknown, for example after a
    /// crash during the creation or the removal.
    is_stored: Option<bool>,
    /// The member's incarnation, unless it may have changed.
    incarnation: Option<u64>,
    /// The highest committed index that was durable in this incarnation.
    persisted: LogIndex,
    /// The incarnations whose data was removed.
    removed: Vec<u64>,
}

impl MemberRecord {
    /// Checks whether the directory lists the group.
    pub(super) fn check_listing(&self, is_listed: bool) -> Result<(), String> {
        match self.is_stored {
            Some(true) if !is_listed => {
                Err("crash_recovery: the data directory lost a group".to_owned())
            }
            Some(false) if is_listed => {
                Err("destroyed_member: a removed group is stored again".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Records that the member starts, which creates the group if it is not stored.
    pub(super) fn on_starting(&mut self) {
        self.is_stored = self.is_stored.filter(|is_stored| *is_stored);
    }

    /// Records that the group may disappear from the directory. Returns its incarnation.
    pub(super) const fn on_removing(&mut self) -> Option<u64> {
        self.is_stored = None;
        self.incarnation.take()
    }

    /// Records that the data of `incarnation` was removed durably.
    pub(super) fn on_removed(&mut self, incarnation: Option<u64>) {
        self.is_stored = Some(false);
        self.removed.extend(incarnation);
    }

    /// Records that a file of the directory is corrupt, so that it may list any group.
    pub(super) const fn on_corrupted(&mut self) {
        self.is_stored = None;
    }

    /// Checks the state of the running member. `last` is the index of its last entry, and
    /// `persisted` the highest index that is both committed and durable.
    pub(super) fn inspect(
        &mut self,
        incarnation: u64,
        (last, persisted): (LogIndex, LogIndex),
        is_corrupt: bool,
    ) -> Result<(), String> {
        if self.removed.contains(&incarnation) {
            return Err(
                "destroyed_member: a member runs with the incarnation of removed data".to_owned()
            );
        }
        self.is_stored = (!is_corrupt).then_some(true);
        match self.incarnation.replace(incarnation) {
            Some(previous) if previous == incarnation => {}
            Some(_) if !is_corrupt => {
                return Err("detected_corruption: no file is corrupt, but a member lost its data"
                    .to_owned());
            }
            _ => self.persisted = LogIndex::ZERO,
        }
        if last < self.persisted {
            let (invariant, persisted) =
                (if is_corrupt { "detected_corruption" } else { "crash_recovery" }, self.persisted);
            return Err(format!(
                "{invariant}: the log ends at {last}, but {persisted} was durable"
            ));
        }
        self.persisted = self.persisted.max(persisted);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: (LogIndex, LogIndex) = (LogIndex::ZERO, LogIndex::ZERO);

    /// Returns the record of incarnation 1, which has persisted five entries.
    fn record() -> MemberRecord {
        let mut record = MemberRecord::default();
        record.inspect(1, (LogIndex(6), LogIndex(5)), /* is_corrupt */ false).unwrap();
        record
    }

    fn removed_record() -> MemberRecord {
        let mut record = record();
        let incarnation = record.on_removing();
        record.on_removed(incarnation);
        record
    }

    #[test]
    fn accepts_lost_tail_detected_corruption_and_new_member() {
        record().inspect(1, (LogIndex(5), LogIndex::ZERO), false).unwrap();
        record().inspect(2, EMPTY, true).unwrap();
        removed_record().inspect(2, EMPTY, false).unwrap();
    }

    #[test]
    fn detects_each_violation() {
        for (verdict, invariant) in [
            (record().check_listing(false), "crash_recovery:"),
            (record().inspect(1, EMPTY, false), "crash_recovery:"),
            (record().inspect(1, EMPTY, true), "detected_corruption:"),
            (record().inspect(2, EMPTY, false), "detected_corruption:"),
            (removed_record().check_listing(true), "destroyed_member:"),
            (removed_record().inspect(1, EMPTY, false), "destroyed_member:"),
        ] {
            let violation = verdict.unwrap_err();
            assert!(violation.starts_with(invariant), "expected {invariant}, got {violation}");
        }
    }
}
