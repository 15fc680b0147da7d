//! Lists and classifies the files of a log directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::StorageError;

use super::WalOptions;
use super::file_cache::FileCache;
use super::pool::{SPARE_SUFFIX, check_spare};
use super::segment::{CORRUPT_SUFFIX, InvalidHeader, Segment};
use crate::disk::Context;

/// The files of a log directory.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) dir: PathBuf,
    /// The segments with a valid header, oldest first. Their sequence numbers may have gaps.
    pub(super) segments: Vec<Arc<Segment>>,
    /// For each segment with a corrupt header, by sequence number: what is wrong with it.
    pub(super) invalid_headers: BTreeMap<u64, InvalidHeader>,
    /// Files that are not part of the log and can be reused as segments.
    pub(super) spares: Vec<PathBuf>,
    /// The files that an earlier repair has set aside.
    pub(super) set_aside: Vec<PathBuf>,
    pub(super) source: Source,
}

/// Where the content of the segments is read from.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Source {
    /// It may include writes that a failed fsync has left out.
    #[default]
    PageCache,
    /// All of it is durable.
    Disk,
}

impl Listing {
    /// Opens all segments and collects the spares. Removes unusable spares, and fails if the
    /// directory contains an unknown file.
    pub(super) fn read(
        files: &Arc<FileCache>,
        dir: &Path,
        directory_id: u64,
        options: &WalOptions,
    ) -> Result<Self, StorageError> {
        let disk = &*files.disk;
        let mut listing = Self { dir: dir.to_owned(), ..Self::default() };
        if !disk.exists(dir).context("stat", dir)? {
            return Ok(listing);
        }
        for name in disk.list(dir).context("list", dir)? {
            let path = dir.join(&name);
            let name = name.to_string_lossy();
            if let Some(sequence) = Segment::parse_name(&name) {
                match Segment::open(files, dir, sequence, directory_id)? {
                    Ok(segment) => listing.segments.push(Arc::new(segment)),
                    Err(reason) => {
                        listing.invalid_headers.insert(sequence, reason);
                    }
                }
            } else if name.ends_with(CORRUPT_SUFFIX) {
                listing.set_aside.push(path);
            } else if name == PARTIAL_COPY_NAME {
                disk.remove(&path).context("remove", &path)?;
            } else if name.ends_with(SPARE_SUFFIX) {
                listing.spares.extend(check_spare(disk, path, options.segment_bytes)?);
            } else if name != LOST_AND_FOUND {
                return Err(StorageError::Other(format!(
                    "unexpected file in log directory: {}",
                    path.display()
                )));
            }
        }
        Ok(listing)
    }

    /// Makes [`Source::Disk`] the source.
    pub(super) fn discard_cache(&mut self) -> Result<(), StorageError> {
        for segment in &self.segments {
            segment.sync_and_discard_cache()?;
        }
        self.source = Source::Disk;
        Ok(())
    }

    /// Returns the path of segment `sequence`, which need not exist.
    pub(super) fn path(&self, sequence: u64) -> PathBuf {
        self.dir.join(Segment::file_name(sequence))
    }

    /// Returns segment `sequence`, if it exists and has a valid header.
    pub(super) fn segment(&self, sequence: u64) -> Option<&Arc<Segment>> {
        let position = self.segments.binary_search_by_key(&sequence, |segment| segment.sequence());
        self.segments.get(position.ok()?)
    }

    pub(super) fn segments_after(&self, sequence: u64) -> &[Arc<Segment>] {
        let start = self.segments.partition_point(|segment| segment.sequence() <= sequence);
        &self.segments[start..]
    }
}

/// The name of the copy of a corrupt segment while it is being written.
pub(super) const PARTIAL_COPY_NAME: &str = "copy.tmp";
/// Exists if the log directory is the root of a dedicated file system.
const LOST_AND_FOUND: &str = "lost+found";
