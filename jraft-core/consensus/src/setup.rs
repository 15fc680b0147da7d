//! The settings of a node, and the values derived from them.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::Boot;
use jraft_spi::message::StartMethod;
use jraft_spi::{NodeId, NodeOptions, PeerId};

use crate::membership::join::Seeds;

/// Upper bound on the size of a request in bytes, excluding its entries, group name and peer IDs.
const REQUEST_OVERHEAD_BYTES: usize = 512;

/// The identity and options of a node.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The name of the group, and this node's peer ID.
    pub id: NodeId,
    /// The options with which the node was started.
    pub options: Arc<NodeOptions>,
    /// The timeouts and intervals that are in effect. They follow from `options` until the
    /// application resets the election timeout.
    pub timing: Timing,
    /// The highest application version that this member supports.
    pub app_version: u32,
    /// How the application started the node. It determines the format of the entries, so a node
    /// rejects a leader with another method.
    pub start_method: StartMethod,
    /// Where the node looks for its group, if it joins by itself.
    pub seeds: Option<Seeds>,
    /// Whether an operator asks for each bootstrap. Otherwise a node that would bootstrap alone
    /// first listens for a leader.
    pub is_bootstrap_requested: bool,
    /// A hash of the group's name. Breaks ties that would otherwise favor one peer in all groups.
    pub group_hash: u64,
    /// The current boot of the machine, if the clock knows it.
    pub boot: Option<Boot>,
    /// Maximum total size of the entries in one request, so that it fits into a frame.
    pub max_entry_bytes_per_request: usize,
}

impl Setup {
    /// Derives the settings of a plain group, with application version 1 and a group hash of 0. The
    /// caller overrides the fields that differ.
    pub fn new(id: NodeId, options: Arc<NodeOptions>) -> Self {
        // A request contains the group name and two peer IDs. This estimate counts the group name
        // twice, and assumes that the other peer's ID is as long as this node's.
        let name_bytes = 2 * (id.group.as_str().len() + id.peer.to_string().len());
        let frame_bytes = options.runtime.frame_limit();
        let max_entry_bytes_per_request =
            frame_bytes.saturating_sub(name_bytes + REQUEST_OVERHEAD_BYTES);
        Self {
            max_entry_bytes_per_request,
            timing: Timing::new(&options),
            app_version: 1,
            start_method: StartMethod::Start,
            seeds: None,
            is_bootstrap_requested: false,
            group_hash: 0,
            boot: None,
            id,
            options,
        }
    }

    /// Returns whether the group maintains a group time, as forwarding groups do.
    pub(crate) const fn has_group_time(&self) -> bool {
        !matches!(self.start_method, StartMethod::Start)
    }

    /// Returns whether the state is in a database, as that of a `StoredApp` is.
    ///
    /// The leader then evaluates commands and appends their writes. The log is compacted after a
    /// checkpoint, and a peer gets the database as a [stream](crate::snapshot::stream).
    pub(crate) const fn has_database(&self) -> bool {
        matches!(self.start_method, StartMethod::Stored)
    }

    pub(crate) const fn me(&self) -> &PeerId {
        &self.id.peer
    }
}

/// Durations derived from the options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How long a follower waits for its leader before it campaigns. The timer adds a random delay.
    pub election_timeout: Duration,
    /// The election timeout divided by `election_heartbeat_factor`, but at least 10 ms.
    pub heartbeat_interval: Duration,
    /// How long a leader relies on a peer's response, both for its quorum check and for lease
    /// reads: `leader_lease_time_ratio` percent of the election timeout.
    pub leader_lease: Duration,
    /// Timeout for a heartbeat, a probe or a pre-vote: two election timeouts. Over a longer round
    /// trip, no leader can keep its quorum.
    pub(crate) round_trip_timeout: Duration,
    /// Timeout for a vote request, which includes the voter's fsync: ten election timeouts.
    pub(crate) vote_request_timeout: Duration,
    /// Timeout for an AppendEntries request with entries, not counting the time to transmit them.
    pub(crate) rpc_timeout: Duration,
    /// Timeout for a linearizable read. It is the same as in SOFAJRaft.
    pub(crate) read_timeout: Duration,
    /// Delay before the commit index is broadcast to idle followers.
    pub commit_broadcast_delay: Duration,
}

impl Timing {
    /// Derives the durations from `options`.
    pub fn new(options: &NodeOptions) -> Self {
        let election_ms = options.election_timeout_ms;
        let heartbeat_ms =
            (election_ms / u64::from(options.raft.election_heartbeat_factor.max(1))).max(10);
        let election_timeout = Duration::from_millis(election_ms);
        Self {
            election_timeout,
            round_trip_timeout: 2 * election_timeout,
            vote_request_timeout: 10 * election_timeout,
            heartbeat_interval: Duration::from_millis(heartbeat_ms),
            leader_lease: Duration::from_millis(
                election_ms * u64::from(options.leader_lease_time_ratio) / 100,
            ),
            rpc_timeout: Duration::from_millis(options.rpc_default_timeout),
            read_timeout: Duration::from_secs(2),
            commit_broadcast_delay: Duration::from_millis(10),
        }
    }

    /// Returns the election timeout in milliseconds.
    pub const fn election_timeout_ms(&self) -> u64 {
        self.election_timeout.as_millis() as u64
    }
}
