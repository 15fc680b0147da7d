//! Plans in which a group is slow, badly connected or overloaded, but no member is down.

use super::{Plan, Workload};

/// A lasting condition, during which the group must serve (`degraded_service`). "The leader" is the
/// member that leads when it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Degradation {
    /// The leader's requests of more than 1,400 bytes are lost, and commands have 5,000 bytes.
    LostLargePackets,
    /// The leader's fsyncs take 200 ms.
    SlowLeaderDisk,
    /// The leader's store blocks in its next commit. Requires [`Plan::on_disk`].
    StalledStore,
    /// The link between the leader and one follower is cut.
    CutLink,
    /// A link between two followers is cut as well.
    TwoCutLinks,
    /// No request reaches the leader, but its own get their responses.
    BlockedPort,
    /// The leader's links have 300 ms of delay.
    SlowLeaderLinks,
    /// Each task of the leader's process waits 100 ms before it runs.
    StarvedLeader,
    /// The fsyncs of all members take 1.2 s.
    SlowDisks,
    /// All round trips take 600 ms.
    LongLinks,
    /// The members are offered four times as many commands as the application can run.
    Overload,
    /// The same commands arrive through a remote client.
    ClientOverload,
    /// The members are offered four times as many commands as the leader's uplink can carry.
    LinkOverload,
}

impl Degradation {
    /// All variants.
    pub const ALL: [Self; 13] = [
        Self::LostLargePackets,
        Self::SlowLeaderDisk,
        Self::StalledStore,
        Self::CutLink,
        Self::TwoCutLinks,
        Self::BlockedPort,
        Self::SlowLeaderLinks,
        Self::StarvedLeader,
        Self::SlowDisks,
        Self::LongLinks,
        Self::Overload,
        Self::ClientOverload,
        Self::LinkOverload,
    ];

    /// Returns the name in the text of a plan.
    pub(crate) const fn keyword(self) -> &'static str {
        match self {
            Self::LostLargePackets => "lost-large-packets",
            Self::SlowLeaderDisk => "slow-leader-disk",
            Self::StalledStore => "stalled-store",
            Self::CutLink => "cut-link",
            Self::TwoCutLinks => "two-cut-links",
            Self::BlockedPort => "blocked-port",
            Self::SlowLeaderLinks => "slow-leader-links",
            Self::StarvedLeader => "starved-leader",
            Self::SlowDisks => "slow-disks",
            Self::LongLinks => "long-links",
            Self::Overload => "overload",
            Self::ClientOverload => "client-overload",
            Self::LinkOverload => "link-overload",
        }
    }
}

/// Returns a plan with default options, whose only fault is `degradation`.
pub fn plan_with_degradation(
    degradation: Degradation,
    nodes: usize,
    on_disk: bool,
    seed: u64,
) -> Plan {
    let default = Plan::default();
    let uses_client =
        matches!(degradation, Degradation::StalledStore | Degradation::ClientOverload);
    Plan {
        seed,
        nodes,
        on_disk,
        forwarding: true,
        remote_clients: uses_client.into(),
        degradation: Some(degradation),
        fault_ms: 3000,
        load: Workload { clients: 1, think_time: (100_000, 400_000), ..default.load },
        ..default
    }
}
