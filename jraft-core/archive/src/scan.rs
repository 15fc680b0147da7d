//! Reads the commands of a time from an archive.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::TryStreamExt;
use jraft_core::LogIndex;
use jraft_core::internal::archive::Application;
use jraft_core::storage::EntryType;

use crate::archive::Archive;
use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::names::{History, SegmentName};
use crate::segment::{Header, SegmentReader};
use crate::store::OnProgress;
use crate::time::Time;

/// An entry with a command.
#[derive(Debug)]
pub struct ArchivedEntry<'a> {
    /// The history that it belongs to.
    pub history: History,
    /// Its shard, or 0 in a group.
    pub shard: usize,
    /// Its index.
    pub index: LogIndex,
    /// The times of the marks before and after it.
    pub between: RangeInclusive<Time>,
    /// What has written it.
    pub application: &'a Application,
    /// Its payload.
    pub data: Bytes,
}

impl Archive {
    /// Calls `visit` once for each command that may have committed during `times`. Returns the
    /// errors of the damaged segments, whose commands are missing unless another writer has them.
    ///
    /// # Errors
    /// Fails if the bucket or the directory cannot be read.
    pub async fn scan(
        &self,
        mut catalog: Catalog,
        times: RangeInclusive<Time>,
        on_progress: OnProgress<'_>,
        visit: impl FnMut(ArchivedEntry<'_>),
    ) -> Result<Vec<Error>> {
        let mut scan = Scan { times, visit, visited: BTreeMap::new(), read: BTreeSet::new() };
        let mut damage = Vec::new();
        loop {
            match scan.read_rest(self, &catalog, on_progress).await {
                Ok(()) => return Ok(damage),
                Err(error) if self.exclude(&mut catalog, &error) => damage.push(error),
                Err(error) => return Err(error),
            }
        }
    }
}

struct Scan<F> {
    times: RangeInclusive<Time>,
    visit: F,
    /// The last entry of each shard that was visited. The segments of two writers overlap.
    visited: BTreeMap<(History, usize), LogIndex>,
    read: BTreeSet<SegmentName>,
}

impl<F: FnMut(ArchivedEntry<'_>)> Scan<F> {
    async fn read_rest(
        &mut self,
        archive: &Archive,
        catalog: &Catalog,
        on_progress: OnProgress<'_>,
    ) -> Result<()> {
        let mut selected = segments_during(catalog, &self.times);
        selected.retain(|name, _| !self.read.contains(name));
        let total = selected.keys().map(|name| catalog.segments[name]).sum();
        let mut segments = SegmentReader::open_all(&archive.root, selected.keys().copied());
        let mut done = 0;
        while let Some(segment) = segments.try_next().await? {
            let name = segment.name;
            self.read_segment(segment, selected[&name]).await?;
            self.read.insert(name);
            done += catalog.segments[&name];
            on_progress(done, total);
        }
        Ok(())
    }

    /// `since` is the time of the mark before `segment`.
    async fn read_segment(&mut self, mut segment: SegmentReader, since: Time) -> Result<()> {
        let history = segment.name.history;
        while let Some((shard, batch)) = segment.next().await? {
            let application = &segment.header.application;
            let last = self.visited.entry((history, shard)).or_default();
            for entry in batch.entries().filter(|entry| entry.kind == EntryType::Data) {
                let index = entry.id.index;
                let between = times_around(&segment.header, shard, index, since);
                if index > *last && overlap(&between, &self.times) {
                    let data = entry.data;
                    (self.visit)(ArchivedEntry {
                        history,
                        shard,
                        index,
                        between,
                        application,
                        data,
                    });
                    *last = index;
                }
            }
        }
        Ok(())
    }
}

/// Returns the segments with entries during `times`, each with the time of the mark before it.
fn segments_during(catalog: &Catalog, times: &RangeInclusive<Time>) -> BTreeMap<SegmentName, Time> {
    let mut selected = BTreeMap::new();
    for chain in catalog.chains() {
        let mut position = chain.segments[0].first;
        let mut since = chain.segments[0].from;
        for &name in &chain.segments {
            if name.last > position && overlap(&(since.min(name.from)..=name.until), times) {
                selected.insert(name, since);
            }
            if (name.last, name.until) > (position, since) {
                position = name.last;
                since = name.until;
            }
        }
    }
    selected
}

fn times_around(
    header: &Header,
    shard: usize,
    index: LogIndex,
    since: Time,
) -> RangeInclusive<Time> {
    let later = header.marks.partition_point(|mark| mark.last[shard].index < index);
    let end = header.marks.get(later).unwrap_or_else(|| header.last_mark()).lacks_from;
    header.marks[..later].last().map_or(since, |mark| mark.has_until).min(end)..=end
}

fn overlap(first: &RangeInclusive<Time>, second: &RangeInclusive<Time>) -> bool {
    first.start() <= second.end() && second.start() <= first.end()
}
