//! Failure detection and health reporting. `readiness` defines when a member is healthy.
//!
//! # Peers
//!
//! A follower considers its leader alive when a request arrives. A leader considers a follower
//! alive when a response of the current term arrives, however long ago the request was sent,
//! because on a slow link even a healthy peer responds seconds late. An RPC error does not prove
//! that a peer is down. Heartbeats use their own connection, so they never queue behind entries.
//! `election::early` detects a leader process that has exited, and `election::step_down` detects
//! quorum loss.
//!
//! # Disks
//!
//! A stalled disk on the leader triggers no election: heartbeats need no disk, and a quorum of
//! followers is enough to commit an entry. A leader therefore monitors its own disk. If no write
//! completes for an election timeout while the quorum makes progress, the leader steps down and
//! sends TimeoutNow to the most up-to-date follower. If all disks stall, nothing commits and the
//! leader does not step down. A node keeps running when its disk is full (see `full_disk`).
//!
//! # State machines
//!
//! A state machine that panics or fails on an entry halts at that entry until the node is
//! restarted. The node still stores entries, stores the leader's snapshots without loading them,
//! and votes, because the quorum may depend on this node. It rejects reads, saves no snapshots of
//! its own, and campaigns only after 10 election timeouts without a leader. A leader whose state
//! machine has halted transfers its leadership.
//!
//! # Log hash check
//!
//! Stale copies of data directories, bad memory or bugs can make members apply different entries.
//! Each member therefore sums the checksums of the entries that it applies. It records the sum at
//! every 4,096th entry, and reports it in its heartbeat responses. Members start summing at
//! different indexes, so their sums differ, but the difference between a member's sum and the
//! leader's must stay constant. The leader logs an error if the difference changes
//! (`state::health::log_hash_check`). The cost is one addition per entry.

mod full_disk;
mod readiness;
mod report;
