//! Finds the state in an archive that an operator has asked for.

use std::collections::{BTreeMap, BTreeSet};

use jraft_core::internal::health::list;
use jraft_core::{LogId, LogIndex};

use crate::archive::Archive;
use crate::catalog::{Catalog, Chain, MAX_MARK_DISTANCE, NEW_HISTORY_CAUSES, Period};
use crate::error::{Error, Result};
use crate::names::{History, SegmentName};
use crate::segment::{Header, Mark, SegmentReader, position_of};
use crate::time::Time;

/// Which state to extract.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// That of the last mark of a history.
    End,
    /// That of the last mark without a write that began at or after this time.
    Until(Time),
    /// That of one shard, which is 0 for a group, just before the entry with this index.
    Before(usize, LogIndex),
}

/// A state that is in the archive.
#[derive(Debug)]
pub(crate) struct Point {
    pub(crate) history: History,
    /// The history ID and the last index of each wanted shard.
    pub(crate) shards: BTreeMap<usize, (u64, LogIndex)>,
    /// A base at or before this position has no later entry of these shards.
    pub(crate) base_limit: u64,
    /// The segments up to this position have all their entries.
    pub(crate) end: u64,
    /// The state has every write that was acknowledged before this time, if that is known.
    pub(crate) has_until: Option<Time>,
    /// The state has no write that began at or after this time.
    pub(crate) lacks_from: Time,
}

impl Point {
    fn at_mark(history: History, header: &Header, mark: &Mark) -> Self {
        let ends = mark.last.iter().map(|id| id.index);
        Self {
            history,
            shards: header.histories.iter().copied().zip(ends).enumerate().collect(),
            base_limit: mark.position(),
            end: mark.position(),
            has_until: Some(mark.has_until),
            lacks_from: mark.lacks_from,
        }
    }

    /// Returns the state of `shard` at `last`, if the segment with `header` leads to that.
    fn at_entry(history: History, header: &Header, shard: usize, last: LogIndex) -> Option<Self> {
        let earlier = header.marks.iter().rfind(|mark| mark.last[shard].index <= last);
        let later = header.marks.iter().find(|mark| mark.last[shard].index >= last)?;
        let start: &[LogId] = earlier.map_or(&header.after, |mark| &mark.last);
        Some(Self {
            history,
            shards: [(shard, (header.histories[shard], last))].into(),
            base_limit: position_of(start) + last.0.checked_sub(start[shard].index.0)?,
            end: later.position(),
            has_until: earlier.map(|mark| mark.has_until),
            lacks_from: later.lacks_from,
        })
    }
}

impl Archive {
    /// Finds `goal` in `history`, or else in the only history that has it.
    pub(crate) async fn find(
        &self,
        catalog: &Catalog,
        goal: Goal,
        history: Option<History>,
    ) -> Result<Point> {
        let mut chains = catalog.chains();
        chains.retain(|chain| history.is_none_or(|history| chain.history() == history));
        let periods: Vec<_> = chains.iter().flat_map(Chain::periods).collect();
        let Some(last) = catalog.last_segment(history).filter(|_| !periods.is_empty()) else {
            let place = history.map_or_else(|| self.root.clone(), |name| self.root.join(name));
            return Err(Error::Invalid(format!(
                "{place} has nothing to restore: an archiver must first complete a base"
            )));
        };
        match goal {
            Goal::End => self.find_end(catalog, &periods, last).await,
            Goal::Until(time) => self.find_time(catalog, &chains, time).await,
            Goal::Before(shard, index) => self.find_entry(catalog, &chains, shard, index).await,
        }
    }

    async fn find_end(
        &self,
        catalog: &Catalog,
        periods: &[Period],
        last: SegmentName,
    ) -> Result<Point> {
        // The newest one may be a group that was created empty, after the loss of all disks.
        check_one_history(catalog, periods.iter().map(|period| period.history))?;
        if !periods.iter().any(|period| (period.history, period.last) == (last.history, last.last))
        {
            return Err(not_restorable(catalog, periods, last.until));
        }
        let header = self.header(last).await?;
        Ok(Point::at_mark(last.history, &header, header.last_mark()))
    }

    async fn find_time(&self, catalog: &Catalog, chains: &[Chain], time: Time) -> Result<Point> {
        let has_time = |period: &Period| (period.from..=period.until).contains(&time);
        let fitting: Vec<_> =
            chains.iter().filter(|chain| chain.periods().iter().any(has_time)).collect();
        check_one_history(catalog, fitting.iter().map(|chain| chain.history()))?;

        let mut points = Vec::new();
        for name in fitting.iter().flat_map(|chain| segments_around(chain, time)) {
            let header = self.header(name).await?;
            let mark = header.marks.iter().take_while(|mark| mark.lacks_from <= time).last();
            points.extend(mark.map(|mark| Point::at_mark(name.history, &header, mark)));
        }
        let periods: Vec<_> = chains.iter().flat_map(Chain::periods).collect();
        let point = points.into_iter().max_by_key(|point| (point.end, point.has_until));
        let point = point.ok_or_else(|| not_restorable(catalog, &periods, time))?;
        Ok(Point { has_until: point.has_until.min(Some(time)), ..point })
    }

    async fn find_entry(
        &self,
        catalog: &Catalog,
        chains: &[Chain],
        shard: usize,
        index: LogIndex,
    ) -> Result<Point> {
        let last = LogIndex(index.0.saturating_sub(1));
        let mut points = Vec::new();
        for chain in chains {
            let Some(header) = self.segment_with_entry(chain, shard, last).await? else { continue };
            let has_base = |point: &Point| chain.bases[0].position <= point.base_limit;
            points.extend(Point::at_entry(chain.history(), &header, shard, last).filter(has_base));
        }
        check_one_history(catalog, points.iter().map(|point| point.history))?;
        points.pop().ok_or_else(|| self.no_such_entry(chains, index))
    }

    /// Returns the header of the first segment that reaches the entry `last` of `shard`, and can
    /// be restored.
    async fn segment_with_entry(
        &self,
        chain: &Chain,
        shard: usize,
        last: LogIndex,
    ) -> Result<Option<Header>> {
        let Some(base) = chain.bases.first() else { return Ok(None) };
        let mut candidates = &chain.segments_after(base.position - 1).collect::<Vec<_>>()[..];
        let mut found = None;
        while let (earlier, [middle, later @ ..]) = candidates.split_at(candidates.len() / 2) {
            let header = self.header(*middle).await?;
            let no_shard = || Error::Invalid(format!("there is no shard {shard}"));
            if header.last_mark().last.get(shard).ok_or_else(no_shard)?.index >= last {
                found = Some(header);
                candidates = earlier;
            } else {
                candidates = later;
            }
        }
        Ok(found)
    }

    fn no_such_entry(&self, chains: &[Chain], index: LogIndex) -> Error {
        let mut message = format!("the archive does not have the state before entry {index}");
        // The positions of a cluster are no indexes.
        if self.group().is_some() {
            let range = |chain: &Chain| {
                Some(format!("{} to {}", chain.bases.first()?.position + 1, chain.last + 1))
            };
            message += &format!(". `--before` can be {}", list(chains.iter().filter_map(range)));
        }
        Error::Invalid(message)
    }

    async fn header(&self, name: SegmentName) -> Result<Header> {
        Ok(SegmentReader::open(&self.root, name).await?.header)
    }
}

/// Returns the segment of each writer that has its last mark before `time`.
fn segments_around(chain: &Chain, time: Time) -> impl Iterator<Item = SegmentName> + use<> {
    let is_near =
        |name: &SegmentName| name.from <= time && time <= name.until.plus(MAX_MARK_DISTANCE);
    let mut by_writer = BTreeMap::new();
    for name in chain.restorable_segments().filter(is_near) {
        let chosen = by_writer.entry(name.writer).or_insert(name);
        // After its clock has gone back, a writer has later states with the same times.
        if chosen.until < time {
            *chosen = name;
        }
    }
    by_writer.into_values()
}

fn check_one_history(catalog: &Catalog, histories: impl Iterator<Item = History>) -> Result<()> {
    let histories: BTreeSet<_> = histories.collect();
    if histories.len() <= 1 {
        return Ok(());
    }
    let mut periods = catalog.periods();
    periods.retain(|period| histories.contains(&period.history));
    let describe = |Period { history, from, until, .. }| {
        format!("\n  --history {history}   {from} to {until}")
    };
    Err(Error::Invalid(format!(
        "several histories fit. Each later one has begun with {NEW_HISTORY_CAUSES}, and may lack \
         the data of the others. Choose one:{}\n",
        periods.into_iter().map(describe).collect::<String>()
    )))
}

/// Returns the error for a `time` that is in none of `periods`. It names the nearest ones that are.
fn not_restorable(catalog: &Catalog, periods: &[Period], time: Time) -> Error {
    let before = periods.iter().map(|period| period.until).filter(|until| *until < time).max();
    let after = periods.iter().map(|period| period.from).filter(|from| *from > time).min();
    let gap = catalog.gaps().into_iter().find(|gap| Some(gap.after) == before);
    let cause = match (gap, before) {
        (Some(gap), _) => gap.cause,
        (None, Some(_)) => "the archive ends earlier".to_owned(),
        (None, None) => "the archive begins later".to_owned(),
    };
    let nearest = before.into_iter().chain(after).map(|time| format!("`--until {time}`"));
    let nearest = nearest.collect::<Vec<_>>().join(" or ");
    Error::Invalid(format!("cannot restore {time}, because {cause}. The nearest is {nearest}"))
}
