//! Snapshots and log compaction (Raft paper, section 7).
//!
//! A node runs one snapshot job at a time (`job`): it saves its own state, or installs a snapshot
//! from the leader (`send` is the leader's side).
//!
//! | stage | save | install |
//! | --- | --- | --- |
//! | draft | the state is captured between batches | the leader's files are fetched |
//! | publish | fsync, and rename `temp/` to `snapshot_N` | the same, after writing a marker |
//! | load | | reset the log if needed, load the state |
//!
//! **A saved snapshot is published only once the log is durable up to its last index.** Entries can
//! be applied before they are durable locally, and a snapshot ahead of the log would leave a gap
//! after a crash. Publishing is therefore deferred like a response.
//!
//! An installed snapshot is ahead of the log by design. Its marker file is removed once the durable
//! log follows the snapshot without a gap. At startup (`node/recovery.rs`), a log that has such a
//! gap is reset if the marker exists. Otherwise the log was lost, and the node fails to start.
//!
//! Compaction (`compaction`) retains some entries before the snapshot for slightly lagging
//! followers, and the entries needed by a peer that is catching up or installing a snapshot. A peer
//! therefore does not need a second snapshot right after the first. On a full disk, compaction runs
//! before the blocked writes, because it frees space.

mod compaction;
pub(crate) mod job;
mod send;
