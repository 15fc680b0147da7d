//! Snapshots and log compaction (Raft paper, section 7).
//!
//! A node runs one snapshot job at a time (module `job`): it either saves its own state, or
//! installs a snapshot from the leader. The module `send` implements the leader's side of an
//! installation, and `request` serves the callers that wait for a snapshot.
//!
//! | stage | save | install |
//! | --- | --- | --- |
//! | draft | capture the state between two apply batches | fetch the leader's files into `temp/` |
//! | publish | fsync, and rename `temp/` to `snapshot_N` | the same, after writing a marker |
//! | load | | reset the log if needed, load the state |
//!
//! **A saved snapshot is published only once the log is durable up to the snapshot's last index.**
//! Entries can be applied before they are durable locally, and a snapshot ahead of the log would
//! leave a gap after a crash. Publishing therefore waits for the log write, in the same way that an
//! AppendEntries response does.
//!
//! An installed snapshot is expected to be ahead of the log, and a marker file records that the gap
//! is legitimate. The marker is removed once the durable log follows the snapshot without a gap. If
//! startup (`node/recovery.rs`) finds a gap and the marker exists, it resets the log. A gap without
//! the marker means that the node has lost data.
//!
//! A leader verifies its snapshot while a peer downloads it (`node/served_snapshot.rs`), and saves
//! another one if it is corrupt.
//!
//! Compaction (module `compaction`) retains some entries before the snapshot for slightly lagging
//! followers. It also retains the entries needed by a peer that is catching up or installing a
//! snapshot, so the peer does not need a second snapshot right after the first. A transfer may wait
//! long for its slots (`node/snapshot_slots.rs`), so its snapshot is chosen, and retention begins,
//! only when it starts. On a full disk, compaction runs ahead of earlier log writes, because those
//! writes need the space that it frees.
//!
//! # State machines on disk
//!
//! A database needs no copy to survive a restart, so its log is compacted after a *checkpoint*: a
//! snapshot without the application's files, which is written after the database has been fsynced.
//! It takes the same path as any other saved snapshot, but is never sent.
//!
//! A full snapshot is saved only for a peer or on request. Whether it was saved or installed, a
//! checkpoint follows at once, and the full snapshot is then kept only as long as it is needed
//! (module `checkpoint`). After a crash before that checkpoint, the node loads the snapshot again.

mod checkpoint;
mod compaction;
pub(crate) mod job;
mod request;
mod send;
