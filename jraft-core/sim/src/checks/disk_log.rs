//! The log of a node as it is on a disk, and the changes of it.

use std::fmt;

use jraft_core::storage::LogIndex;

use super::record::{Durable, Mark};

/// Entries that follow each other. Those before the first one are in a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct DiskLog {
    first: LogIndex,
    marks: Vec<Mark>,
}

/// A part of a log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Part<'a> {
    /// The index of the first entry, or that of the next one if there is none.
    pub first: LogIndex,
    /// The entries.
    pub marks: &'a [Mark],
}

impl Default for DiskLog {
    fn default() -> Self {
        Self::new(LogIndex(1), Vec::new())
    }
}

impl<'a> Part<'a> {
    /// The index of the last entry, or that of the one before the first if there is none.
    pub fn last(self) -> LogIndex {
        LogIndex(self.first.0 + self.marks.len() as u64 - 1)
    }

    /// The entry at `index`.
    pub fn get(self, index: LogIndex) -> Option<&'a Mark> {
        self.marks.get(index.0.checked_sub(self.first.0)? as usize)
    }

    /// The entries from `first` to `last`.
    pub fn within(self, first: LogIndex, last: LogIndex) -> Self {
        let first = first.max(self.first);
        let place = |index: u64| ((index - self.first.0) as usize).min(self.marks.len());
        let (from, to) = (place(first.0), place(last.next().0.max(first.0)));
        Self { first, marks: &self.marks[from..to] }
    }

    /// The first index at which another log of the same group differs, where both have not compacted it.
    pub fn differs_at(self, other: Part<'_>) -> Option<LogIndex> {
        let same = self.same_upto(other);
        (same < self.last().max(other.last())).then(|| same.next())
    }

    /// The last index up to which this part has the same entries as another one.
    fn same_upto(self, other: Part<'_>) -> LogIndex {
        let first = self.first.max(other.first);
        let both = self.within(first, self.last()).marks.iter();
        let both = both.zip(other.within(first, other.last()).marks);
        LogIndex(first.0 - 1 + both.take_while(|(one, two)| one == two).count() as u64)
    }
}

impl DiskLog {
    /// A log that begins with the entry `first`.
    pub const fn new(first: LogIndex, marks: Vec<Mark>) -> Self {
        Self { first, marks }
    }

    /// All of it.
    pub fn part(&self) -> Part<'_> {
        Part { first: self.first, marks: &self.marks }
    }

    fn begin_at(&mut self, first: LogIndex) {
        let gone = first.0.saturating_sub(self.first.0) as usize;
        self.marks.drain(..gone.min(self.marks.len()));
        self.first = first.max(self.first);
    }

    fn end_at(&mut self, last: LogIndex) {
        self.marks.truncate(last.next().0.saturating_sub(self.first.0) as usize);
    }
}

/// A change that a node makes.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Append(Vec<Mark>),
    /// Nothing stays behind this entry.
    CutBehind(LogIndex),
    /// Nothing stays before this entry.
    CutBefore(LogIndex),
    /// Nothing stays. The next entry has this index.
    Reset(LogIndex),
    /// The log as it was found at a start.
    Found(DiskLog),
}

impl Change {
    pub(super) fn carry_out(&self, log: &mut DiskLog) {
        match self {
            Self::Append(marks) => log.marks.extend_from_slice(marks),
            Self::CutBehind(last_kept) => log.end_at(*last_kept),
            Self::CutBefore(first_kept) => log.begin_at(*first_kept),
            Self::Reset(next) => *log = DiskLog::new(*next, Vec::new()),
            Self::Found(found) => log.clone_from(found),
        }
    }

    /// The part of the log that stays what it was.
    pub(super) fn keeps<'a>(&self, log: Part<'a>) -> Part<'a> {
        match self {
            Self::Append(_) => log,
            Self::CutBehind(last_kept) => log.within(log.first, *last_kept),
            Self::CutBefore(first_kept) => log.within(*first_kept, log.last()),
            Self::Reset(next) => Part { first: *next, marks: &[] },
            Self::Found(found) => log.within(found.first, log.same_upto(found.part())),
        }
    }

    /// Reports what this change does to a durable log.
    pub(super) fn tell(&self, log: &DiskLog, listener: &mut dyn FnMut(Durable<'_>)) {
        let log = log.part();
        match self {
            Self::Append(marks) => listener(Durable::LogAdded(marks)),
            Self::CutBehind(last_kept) if *last_kept < log.last() => {
                listener(Durable::LogCut(*last_kept));
            }
            Self::CutBefore(first_kept) if *first_kept > log.first => {
                listener(Durable::LogCompacted(*first_kept));
            }
            Self::CutBehind(_) | Self::CutBefore(_) => {}
            Self::Reset(next) => listener(Durable::LogReset(*next)),
            Self::Found(found) => tell_found(log, found.part(), listener),
        }
    }
}

fn tell_found(log: Part<'_>, found: Part<'_>, listener: &mut dyn FnMut(Durable<'_>)) {
    let same = log.same_upto(found);
    let fits = found.first >= log.first && found.first <= log.last().next();
    if !fits {
        listener(Durable::LogReset(found.first));
    } else if found.first > log.first {
        listener(Durable::LogCompacted(found.first));
    }
    if fits && same < log.last() {
        listener(Durable::LogCut(same));
    }
    let added = if fits { found.within(same.next(), found.last()) } else { found };
    if !added.marks.is_empty() {
        listener(Durable::LogAdded(added.marks));
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ends = |marks: &[Mark]| {
            let index = |mark: &Mark| mark.id.index.0;
            (marks.first().map_or(0, index), marks.last().map_or(0, index))
        };
        match self {
            Self::Append(marks) => write!(f, "append {:?}", ends(marks)),
            Self::CutBehind(last_kept) => write!(f, "truncate to {last_kept}"),
            Self::CutBefore(first_kept) => write!(f, "compact before {first_kept}"),
            Self::Reset(next) => write!(f, "begin anew at {next}"),
            Self::Found(found) => write!(f, "found {:?}", ends(&found.marks)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::mark;
    use super::*;

    /// Entries of these terms from `first` on.
    fn log(first: u64, terms: &[u64]) -> DiskLog {
        let marks = (first..).zip(terms).map(|(index, &term)| mark(index, term, "x"));
        DiskLog::new(LogIndex(first), marks.collect())
    }

    fn terms(part: Part<'_>) -> (u64, Vec<u64>) {
        (part.first.0, part.marks.iter().map(|mark| mark.id.term.0).collect())
    }

    #[test]
    fn changes_are_carried_out_and_say_what_they_keep() {
        let at = LogIndex;
        for (change, becomes, keeps) in [
            (Change::CutBehind(at(5)), (4, vec![1, 2]), (4, vec![1, 2])),
            (Change::CutBehind(at(2)), (4, vec![]), (4, vec![])),
            (Change::CutBefore(at(6)), (6, vec![3]), (6, vec![3])),
            (Change::CutBefore(at(9)), (9, vec![]), (9, vec![])),
            (Change::CutBefore(at(2)), (4, vec![1, 2, 3]), (4, vec![1, 2, 3])),
            (Change::Reset(at(9)), (9, vec![]), (9, vec![])),
            (Change::Found(log(5, &[2, 9, 9])), (5, vec![2, 9, 9]), (5, vec![2])),
        ] {
            let before = log(4, &[1, 2, 3]);
            assert_eq!(terms(change.keeps(before.part())), keeps, "{change}");
            let mut after = before.clone();
            change.carry_out(&mut after);
            assert_eq!(terms(after.part()), becomes, "{change}");
            assert_eq!(after.part().get(at(3)), None);
        }
    }

    /// A replay of what is told gives the same log.
    #[test]
    fn what_is_told_leads_from_one_log_to_the_other() {
        let logs = [log(1, &[1, 1, 2]), log(3, &[2, 2]), log(3, &[3]), log(2, &[]), log(9, &[4])];
        for (before, found) in logs.iter().flat_map(|one| logs.iter().map(move |two| (one, two))) {
            let mut replayed = before.clone();
            Change::Found(found.clone()).tell(before, &mut |told| {
                let change = match told {
                    Durable::LogAdded(marks) => Change::Append(marks.to_vec()),
                    Durable::LogCut(last_kept) => Change::CutBehind(last_kept),
                    Durable::LogCompacted(first_kept) => Change::CutBefore(first_kept),
                    Durable::LogReset(next) => Change::Reset(next),
                    other => panic!("{other:?}"),
                };
                change.carry_out(&mut replayed);
            });
            assert_eq!(replayed, *found, "from {before:?}");
        }
    }
}
