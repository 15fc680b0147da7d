//! Failure detection and health reporting.
//!
//! # Peers
//!
//! A follower considers its leader alive when a request arrives. A leader considers a follower
//! alive when a response of the current term arrives, regardless of the age of the request: on a
//! slow link, a healthy peer's responses are seconds late. An RPC error does not prove that a peer
//! is down. Heartbeats use their own connection, so they never queue behind entries.
//! `election::early` detects a leader process that has exited, and `election::step_down` detects
//! quorum loss.
//!
//! # Disks
//!
//! Followers can commit without the leader's disk, and heartbeats need no disk. A leader therefore
//! monitors its own disk: if no write completes for an election timeout while the quorum makes
//! progress, it steps down and sends TimeoutNow to the most up-to-date follower. If all disks
//! stall, nothing commits and the leader does not step down. A full disk does not stop a node
//! (`full_disk`).
//!
//! # State machines
//!
//! A state machine that panics or fails halts at that entry until the node is restarted. The node
//! still stores entries, installs snapshots without loading them, and votes, because the quorum may
//! need it. It rejects reads, saves no snapshots, and campaigns only after 10 election timeouts
//! without a leader. A halted leader transfers its leadership.
//!
//! # Log hash check
//!
//! Stale copies of data directories, bad memory or bugs can make members apply different entries.
//! Each member therefore sums the checksums of the entries that it applies, and reports the sum at
//! every 4,096th entry in its heartbeat responses. Members start summing at different indexes, but
//! the offset between a member's sum and the leader's must stay constant. The leader logs an error
//! if it changes (`state::health::log_hash_check`). The cost is one addition per entry.

mod full_disk;
mod report;
