//! Deletes the bases and the segments that no instant after a cutoff needs.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::archive::Archive;
use crate::catalog::Catalog;
use crate::error::Result;
use crate::names::{BaseName, History, SegmentName};
use crate::store::is_last_file;
use crate::time::Time;

/// A base is kept until this many later ones precede the cutoff. The cutoff needs one of those. The
/// other is for an extraction that is already running, and for a base that turns out corrupt.
const SUCCESSORS: usize = 2;
/// An incomplete base that is younger may still be uploading.
const MAX_UPLOAD_TIME: Duration = Duration::from_secs(86_400);

/// What can be deleted.
#[derive(Debug, Default)]
struct Obsolete {
    bases: BTreeSet<BaseName>,
    segments: Vec<SegmentName>,
}

impl Archive {
    /// Deletes what is not needed to restore the time of `keep` before `now`, of the history `own`
    /// and of those that precede it. Returns the numbers of deleted bases and segments.
    pub(crate) async fn prune(
        &self,
        own: History,
        now: Time,
        keep: Duration,
    ) -> Result<(usize, usize)> {
        let mut catalog = self.catalog().await?;
        catalog.forget_concurrent_histories(own);
        let Obsolete { bases, segments } = catalog.obsolete(now, keep);
        for base in &bases {
            // An interruption must not leave something that looks complete.
            let names = catalog.bases[base].keys().cloned();
            let (last_files, others) = names.partition(|name| is_last_file(name));
            self.root.join(base).delete(last_files).await?;
            self.root.join(base).delete(others).await?;
        }
        self.root.delete(segments.iter().map(SegmentName::to_string).collect()).await?;
        Ok((bases.len(), segments.len()))
    }
}

impl Catalog {
    /// A history with marks after the start of `own` is that of another running group. Its archiver
    /// may have to keep more.
    fn forget_concurrent_histories(&mut self, own: History) {
        let own_segments = self.segments.keys().filter(|segment| segment.history == own);
        let start = own_segments.map(|segment| segment.from).min();
        let later = self.segments.keys().filter(|segment| Some(segment.until) > start);
        let mut concurrent: BTreeSet<_> = later.map(|segment| segment.history).collect();
        concurrent.remove(&own);
        self.segments.retain(|segment, _| !concurrent.contains(&segment.history));
        self.bases.retain(|base, _| !concurrent.contains(&base.history));
    }

    fn obsolete(&self, now: Time, keep: Duration) -> Obsolete {
        let cutoff = now.minus(keep);
        let chains = self.chains();
        // Only a base that segments continue can take the place of another.
        let usable = || chains.iter().flat_map(|chain| &chain.bases);
        let is_superseded = |base: &BaseName| {
            let end = self.last_segment(Some(base.history)).map_or(base.time, |last| last.until);
            let succeeds = |other: &&BaseName| match other.history == base.history {
                true => *other > base && other.time > base.time,
                false => other.time > end,
            };
            usable().filter(|other| other.time <= cutoff).filter(succeeds).count() >= SUCCESSORS
        };
        let kept: BTreeSet<_> = self.complete_bases().filter(|base| !is_superseded(base)).collect();

        let complete: BTreeSet<_> = self.complete_bases().collect();
        let is_uploading =
            |base: &BaseName| !complete.contains(base) && base.time.plus(MAX_UPLOAD_TIME) > now;
        let (kept, bases): (Vec<BaseName>, Vec<_>) =
            self.bases.keys().partition(|base| kept.contains(base) || is_uploading(base));
        let is_obsolete = |segment: &SegmentName| {
            segment.until < cutoff && !kept.iter().any(|base| base.precedes(segment))
        };
        let segments = self.segments.keys().copied().filter(is_obsolete).collect();
        Obsolete { bases: bases.into_iter().collect(), segments }
    }
}
