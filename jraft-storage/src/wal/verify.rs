//! The read-only part of recovery: replays the newest segment, distinguishes a torn tail from
//! corruption, and loads the index of the earlier segments.
//!
//! The tests `bit_flip_is_corruption_or_torn_tail` and `unreadable_page_is_never_a_torn_tail` check
//! the distinction. `rejects_unknown_kind_or_flag_without_changing_anything` checks that a log that
//! fails verification is left as it was.

use std::sync::Arc;

use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError};

use super::format::{BATCH_HEADER_BYTES, DATA_START, Position};
use super::groups::Groups;
use super::index::Stretch;
use super::listing::Listing;
use super::names::{GROUPS, Names};
use super::replay::{Replay, read_index};
use super::scan::{InvalidBatch, SegmentReader, TailScan};
use super::segment::{InvalidHeader, Segment};

/// The result of [`verify`].
pub(super) struct Verdict {
    /// The state at the end of the intact log.
    pub(super) replay: Replay,
    /// What follows the intact log in its last segment.
    pub(super) tail: TailScan,
    /// The newest segment that may have been written. Later ones were only prepared.
    pub(super) last_used_segment: u64,
    /// Set if durable records after the intact log are lost. Names the file and the problem.
    pub(super) data_loss: Option<String>,
}

/// Replays the newest segment that has a valid first batch. `recorded_end` is the position in
/// `END`, or zero if that is unknown. `names` is the content of `GROUPS`, if it is intact.
pub(super) fn verify(
    listing: &Listing,
    recorded_end: Position,
    names: Option<&Names>,
) -> Result<Verdict, StorageError> {
    let Some(mut replay) = replay_newest_segment(listing)? else {
        return Err(no_log_error(listing, recorded_end));
    };

    let later_segments = listing.segments_after(replay.segment.sequence());
    let mut tail = scan_tail(&replay)?;
    let mut watermark = tail.durable_watermark;
    // Without `END`, a segment whose batches are all corrupt looks like an unused one.
    let mut last_used_segment =
        if recorded_end.segment == 0 { u64::MAX } else { recorded_end.segment };
    for segment in later_segments {
        let tail = SegmentReader::new(Arc::clone(segment)).scan_tail(DATA_START)?;
        watermark = watermark.max(tail.durable_watermark);
        if tail.batches_end > DATA_START {
            last_used_segment = last_used_segment.max(segment.sequence());
        }
    }
    let durable = recorded_end.max(replay.watermark).max(watermark.unwrap_or_default());
    if replay.end() < durable {
        replay.resume(durable)?;
        tail = scan_tail(&replay)?;
    }

    let lost_creation = match names {
        Some(names) => restore_names(&mut replay, names),
        None => None,
    };
    let data_loss = corruption_at_end(listing, &replay, durable)?;
    let data_loss = data_loss.or_else(|| unreadable_tail(listing, &replay)).or(lost_creation);
    if data_loss.is_some() {
        replay.salvage(&Arc::clone(&replay.segment), replay.offset)?;
        for segment in later_segments {
            replay.salvage(segment, DATA_START)?;
        }
    }
    load_earlier_segments(listing, &mut replay)?;
    Ok(Verdict { replay, tail, last_used_segment, data_loss })
}

/// Returns `None` if no segment has a valid first batch.
fn replay_newest_segment(listing: &Listing) -> Result<Option<Replay>, StorageError> {
    for segment in listing.segments.iter().rev() {
        if let Some(replay) = Replay::run(segment)? {
            return Ok(Some(replay));
        }
    }
    Ok(None)
}

fn scan_tail(replay: &Replay) -> Result<TailScan, StorageError> {
    SegmentReader::new(Arc::clone(&replay.segment)).scan_tail(replay.offset)
}

/// Restores the names whose records are lost. If a group was created after the end of the replayed
/// log, returns a description of that loss.
fn restore_names(replay: &mut Replay, names: &Names) -> Option<String> {
    let next_number = replay.groups.next_number;
    let mut loss = None;
    for (&number, name) in names {
        if replay.groups.numbers.contains_key(&replay.placeholder_name(number)) {
            replay.groups.rename(number, name.clone());
        } else if number >= next_number {
            replay.insert_lost_group(number, name.clone());
            let path = replay.segment.path.display();
            loss =
                Some(format!("{GROUPS} lists group {name}, but {path} ends before its creation"));
        }
    }
    loss
}

/// Returns the error for a log without a usable segment. Starting with an empty log would silently
/// turn every group into a new one.
fn no_log_error(listing: &Listing, recorded_end: Position) -> StorageError {
    let dir = listing.dir.display();
    let segment = describe_segment(listing, recorded_end.segment.max(1));
    StorageError::Other(format!(
        "no usable log found in {dir} ({segment}): the log was lost, or its file system is not \
         mounted. If it is lost, {DATA_LOSS_REMEDY}"
    ))
}

/// Describes a segment that could not be replayed.
fn describe_segment(listing: &Listing, sequence: u64) -> String {
    let path = listing.path(sequence);
    match (listing.invalid_headers.get(&sequence), listing.segment(sequence)) {
        (Some(reason), _) => format!("{} is corrupt: {reason}", path.display()),
        (None, Some(_)) => format!("{} is corrupt: its first batch is invalid", path.display()),
        (None, None) => format!("{} is missing", path.display()),
    }
}

/// Describes the corruption at which `replay` ends. Returns `None` if it ends where the log does,
/// possibly at a torn tail. The log is known to have been durable up to `durable`.
fn corruption_at_end(
    listing: &Listing,
    replay: &Replay,
    durable: Position,
) -> Result<Option<String>, StorageError> {
    let end = replay.end();
    let reason = replay.reason;
    let size = replay.segment.size()?;
    // A crash cannot truncate a segment, so a truncation counts as corruption even if it may have
    // removed only batches that are newer than `durable`.
    let is_truncated = size < replay.segment.header.file_size
        && (reason != InvalidBatch::NoHeader || size < end.offset + BATCH_HEADER_BYTES as u64);
    let problem = if is_truncated {
        format!("the file is truncated to {size} bytes")
    } else if end.segment < durable.segment {
        return Ok(Some(describe_segment(listing, durable.segment)));
    } else if end < durable {
        format!("{reason}, but the log was durable up to {durable}")
    } else {
        return Ok(None);
    };
    let path = replay.segment.path.display();
    Ok(Some(format!("{path} is corrupt at byte {}: {problem}", end.offset)))
}

/// Describes a read error after the end of `replay`. A crash does not cause one, and the page may
/// have held durable batches, so this is never a torn tail.
fn unreadable_tail(listing: &Listing, replay: &Replay) -> Option<String> {
    let end = replay.end();
    for (&sequence, reason) in listing.invalid_headers.range(end.segment..) {
        if matches!(reason, InvalidHeader::Unreadable) {
            return Some(describe_segment(listing, sequence));
        }
    }
    for segment in listing.segments_after(end.segment - 1) {
        if let Some(offset) = segment.unreadable_end()
            && Position::new(segment.sequence(), offset) > end
        {
            let path = segment.path.display();
            return Some(format!(
                "{path} is corrupt: the page that ends at byte {offset} cannot be read"
            ));
        }
    }
    None
}

/// Locates the entries in the earlier segments, without reading them. Marks a group as suspect if
/// some of its entries may be missing. They are lost unless the group's snapshot covers them.
fn load_earlier_segments(listing: &Listing, replay: &mut Replay) -> Result<(), StorageError> {
    let Groups { by_number, live, .. } = &mut replay.groups;
    let mut suspects = Vec::new();
    let mut is_index_complete = true;
    for &sequence in replay.listed_segments.iter().rev() {
        let segment = listing.segment(sequence);
        let is_intact = match segment {
            Some(segment) => segment.size()? >= segment.header.file_size,
            None => false,
        };
        let mut fill = |number: u32, stretch: &Stretch| {
            if let Some(group) = by_number.get_mut(&number) {
                group.index.fill(stretch, live);
                if !is_intact {
                    suspects.push(number);
                }
            }
        };
        match listing.segment(sequence + 1).map(read_index).transpose()?.flatten() {
            Some(index) => {
                for (number, stretch) in &index {
                    fill(*number, stretch);
                }
            }
            None => {
                is_index_complete = false;
                rebuild_index(segment, fill)?;
            }
        }
    }

    for (&number, group) in by_number.iter() {
        if !is_index_complete || group.index.has_gap() {
            suspects.push(number);
        }
    }
    for number in suspects {
        let last = replay.groups.by_number[&number].index.range().end - 1;
        replay.groups.mark_suspect(number, last);
    }
    // A listed segment may have no live entries if its `Release` record was not written.
    replay.groups.live.has_emptied_segment = true;
    Ok(())
}

/// Scans a segment whose index is lost, and passes its stretches to `fill`.
fn rebuild_index(
    segment: Option<&Arc<Segment>>,
    mut fill: impl FnMut(u32, &Stretch),
) -> Result<(), StorageError> {
    if let Some(mut replay) = segment.map(Replay::run).transpose()?.flatten() {
        replay.resume(Position::new(replay.segment.sequence() + 1, DATA_START))?;
        for (&number, group) in &replay.groups.by_number {
            for stretch in group.index.stretches() {
                fill(number, stretch);
            }
        }
    }
    Ok(())
}
