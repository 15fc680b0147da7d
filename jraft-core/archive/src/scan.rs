//! Reads the commands of a time from an archive.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::TryStreamExt;
use jraft_core::LogIndex;
use jraft_core::internal::archive::Application;
use jraft_core::storage::EntryType;

use crate::OnProgress;
use crate::archive::Archive;
use crate::catalog::Catalog;
use crate::error::Result;
use crate::names::{History, SegmentName};
use crate::segment::{Header, SegmentReader};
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
    /// Calls `visit` once for each command that may have committed during `times`.
    ///
    /// # Errors
    /// Fails if a segment cannot be read, or is corrupt.
    pub async fn scan(
        &self,
        catalog: &Catalog,
        times: RangeInclusive<Time>,
        on_progress: OnProgress<'_>,
        mut visit: impl FnMut(ArchivedEntry<'_>),
    ) -> Result<()> {
        let selected = segments_during(catalog, &times);
        let total = selected.keys().map(|name| catalog.segments[name]).sum();
        let mut segments = SegmentReader::open_all(&self.root, selected.keys().copied());
        let mut visited = BTreeMap::<(History, usize), LogIndex>::new();
        let mut done = 0;
        while let Some(mut segment) = segments.try_next().await? {
            let history = segment.name.history;
            let since = selected[&segment.name];
            while let Some((shard, batch)) = segment.next().await? {
                let header = &segment.header;
                let last = visited.entry((history, shard)).or_default();
                for entry in batch.entries().filter(|entry| entry.kind == EntryType::Data) {
                    let index = entry.id.index;
                    let between = times_around(header, shard, index, since);
                    if index > *last && overlap(&between, &times) {
                        let application = &header.application;
                        let data = entry.data;
                        visit(ArchivedEntry { history, shard, index, between, application, data });
                        *last = index;
                    }
                }
                done += batch.bytes().len() as u64;
                on_progress(done, total);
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
