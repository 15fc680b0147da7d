//! Derives from the names in an archive what can be restored.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::names::{BaseName, History, SegmentName};
use crate::store::is_last_file;
use crate::time::Time;

/// A longer time without a mark is a gap. A mark is then too old to stand for a time within it.
pub(crate) const MAX_MARK_DISTANCE: Duration = Duration::from_secs(60);

/// The entries do not show which of these has begun a history.
pub(crate) const NEW_HISTORY_CAUSES: &str = "a restore, a recovery or a new, empty group";

/// The objects of an archive.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The size of each segment.
    pub(crate) segments: BTreeMap<SegmentName, u64>,
    /// The files of each base, which may be incomplete.
    pub(crate) bases: BTreeMap<BaseName, Files>,
}

/// The size of each file, by name.
pub(crate) type Files = BTreeMap<String, u64>;

/// Segments that leave out no entry.
#[derive(Debug)]
pub(crate) struct Chain {
    /// At least one, in the order of the log.
    pub(crate) segments: Vec<SegmentName>,
    /// The highest position.
    pub(crate) last: u64,
    /// The complete bases that the segments continue, in the order of the log.
    pub(crate) bases: Vec<BaseName>,
}

/// A time during which any instant can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The history that the group had.
    pub history: History,
    /// The first instant.
    pub from: Time,
    /// The last instant.
    pub until: Time,
    /// The position of the first state that can be restored. For a group, that is its last index.
    pub first: u64,
    /// The position of the last one.
    pub last: u64,
}

/// A time after the start of the archive that cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The last instant before it.
    pub after: Time,
    /// The first instant after it, or `None` if the archive has no base for that yet.
    pub before: Option<Time>,
    /// Why it cannot be restored.
    pub cause: String,
}

impl Catalog {
    /// Adds the `objects` in the folder of `history`, and ignores those with unknown names.
    pub(crate) fn add(&mut self, history: History, objects: Vec<(String, u64)>) {
        for (path, size) in objects {
            if let Some(name) = path.strip_prefix("log/")
                && let Some(segment) = SegmentName::parse(history, name)
                && segment.to_string().ends_with(&path)
            {
                self.segments.insert(segment, size);
            } else if let Some(rest) = path.strip_prefix("base/")
                && let Some((name, file)) = rest.split_once('/')
                && let Some(base) = BaseName::parse(history, name)
                && base.to_string().ends_with(name)
            {
                self.bases.entry(base).or_default().insert(file.to_owned(), size);
            }
        }
    }

    /// Returns the number of complete bases.
    pub fn base_count(&self) -> usize {
        self.complete_bases().count()
    }

    /// Returns the number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Returns the size of all objects.
    pub fn bytes(&self) -> u64 {
        self.segments.values().chain(self.bases.values().flat_map(Files::values)).sum()
    }

    pub(crate) fn complete_bases(&self) -> impl Iterator<Item = &BaseName> {
        let is_complete = |files: &Files| files.keys().any(|name| is_last_file(name));
        self.bases.iter().filter(move |(_, files)| is_complete(files)).map(|(name, _)| name)
    }

    /// Returns the chains of all histories, each in the order of its log.
    pub(crate) fn chains(&self) -> Vec<Chain> {
        let mut chains: Vec<Chain> = Vec::new();
        for &segment in self.segments.keys() {
            match chains.last_mut() {
                Some(chain)
                    if chain.history() == segment.history && segment.first <= chain.last =>
                {
                    chain.last = chain.last.max(segment.last);
                    chain.segments.push(segment);
                }
                _ => chains.push(Chain {
                    segments: vec![segment],
                    last: segment.last,
                    bases: vec![],
                }),
            }
        }
        for chain in &mut chains {
            let positions = chain.segments[0].first..=chain.last;
            let bases = self.complete_bases().filter(|base| base.history == chain.history());
            chain.bases =
                bases.filter(|base| positions.contains(&base.position)).copied().collect();
        }
        chains
    }

    /// Returns the periods that can be restored, the oldest first.
    pub fn periods(&self) -> Vec<Period> {
        let mut periods: Vec<_> = self.chains().iter().flat_map(Chain::periods).collect();
        periods.sort_by_key(|period| period.from);
        periods
    }

    /// Returns the segment with the last mark, of `history` or else of the one that ends last.
    pub(crate) fn last_segment(&self, history: Option<History>) -> Option<SegmentName> {
        let segments = self.segments.keys().copied();
        let selected = segments.filter(|segment| history.is_none_or(|own| segment.history == own));
        last_of(selected)
    }

    /// Returns the times of the first and the last mark, whether or not those can be restored.
    pub fn span(&self) -> Option<(Time, Time)> {
        let start = self.segments.keys().map(|segment| segment.from).min();
        start.zip(self.last_segment(/* history */ None).map(|segment| segment.until))
    }

    /// Returns the time of the newest state that can be restored.
    pub fn restorable_until(&self) -> Option<Time> {
        let chains = self.chains();
        last_of(chains.iter().flat_map(Chain::restorable_segments)).map(|segment| segment.until)
    }

    /// Returns the times between the periods, and after the last one if there are later marks.
    pub fn gaps(&self) -> Vec<Gap> {
        let periods = self.periods();
        let chains = self.chains();
        let last_segment = self.last_segment(/* history */ None);
        let mut gaps = Vec::new();
        for (position, period) in periods.iter().enumerate() {
            let (before, history) = match (periods.get(position + 1), last_segment) {
                (Some(next), _) if next.from > period.until => (Some(next.from), next.history),
                (None, Some(last)) if last.until > period.until => (None, last.history),
                _ => continue,
            };
            gaps.push(Gap { after: period.until, before, cause: cause(period, history, &chains) });
        }
        gaps
    }
}

/// Returns the segment that is last in the log of the history that ends last. Within a history, the
/// position decides, because a clock can go back.
fn last_of(segments: impl Iterator<Item = SegmentName>) -> Option<SegmentName> {
    let mut segments: Vec<_> = segments.collect();
    segments.sort_by_key(|segment| Reverse((segment.history, segment.last, segment.until)));
    segments.dedup_by_key(|segment| segment.history);
    segments.into_iter().max_by_key(|segment| segment.until)
}

/// Explains why `period` ends, although the archive continues in `next_history`.
fn cause(period: &Period, next_history: History, chains: &[Chain]) -> String {
    let history = period.history;
    let own: Vec<_> = chains.iter().filter(|chain| chain.history() == history).collect();
    match own.array_windows().find(|[chain, _]| chain.last == period.last) {
        Some([_, next]) => format!(
            "no segment in {history}/log has the entries from {} to {}",
            period.last + 1,
            next.segments[0].first
        ),
        None if next_history != history => {
            format!("{NEW_HISTORY_CAUSES} has begun the history {next_history}")
        }
        None => "there are no marks, because no archiver has reached a leader".to_owned(),
    }
}

impl Chain {
    pub(crate) fn history(&self) -> History {
        self.segments[0].history
    }

    /// Returns the segments that lead beyond all earlier ones, starting at `position`.
    pub(crate) fn segments_after(&self, mut position: u64) -> impl Iterator<Item = SegmentName> {
        self.segments.iter().copied().filter(move |segment| {
            let is_needed = segment.last > position;
            position = position.max(segment.last);
            is_needed
        })
    }

    /// Returns the segments with marks that can be restored.
    pub(crate) fn restorable_segments(&self) -> impl Iterator<Item = SegmentName> {
        let has_base = |segment: &SegmentName| self.bases.iter().any(|base| base.precedes(segment));
        self.segments.iter().copied().filter(has_base)
    }

    pub(crate) fn periods(&self) -> Vec<Period> {
        let Some(base) = self.bases.first() else { return Vec::new() };
        let of_segment = |SegmentName { history, first, last, from, until, .. }| {
            // The marks before the base cannot be restored.
            let from = if first <= base.position { from.max(base.time).min(until) } else { from };
            Period { history, from, until, first: first.max(base.position), last }
        };
        let mut periods: Vec<_> = self.restorable_segments().map(of_segment).collect();
        periods.sort_by_key(|period| period.from);
        periods.dedup_by(|next, period| {
            let continues = next.from <= period.until.plus(MAX_MARK_DISTANCE);
            if continues {
                period.until = period.until.max(next.until);
                period.last = period.last.max(next.last);
            }
            continues
        });
        periods
    }
}
