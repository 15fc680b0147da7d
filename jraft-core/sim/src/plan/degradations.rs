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
    /// The leader's process runs for 20 ms after each pause of 400 ms.
    ThrottledLeader,
    /// The leader's process hangs for three election timeouts, which are ten times the default.
    HungLeader,
    /// The fsyncs of all members take 1.2 s.
    SlowDisks,
    /// All round trips take 600 ms.
    LongLinks,
    /// The members are offered four times as many commands as the application can run.
    Overload,
    /// The same commands arrive through a remote client.
    ClientOverload,
    /// They arrive through 20 remote clients, and the leader pauses for 0.7 s as they begin.
    PauseInOverload,
    /// They arrive through 20 remote clients whose timeout is 1 s.
    OverloadWithShortTimeout,
    /// The members are offered four times as many commands as the leader's uplink can carry.
    LinkOverload,
    /// Slow commands overload the group briefly. Bursts of fast ones follow, once a second.
    Bursts,
    /// One member keeps the group busy with large chunks of commands. The others propose a few.
    Import,
}

impl Degradation {
    /// All variants.
    pub const ALL: [Self; 19] = [
        Self::LostLargePackets,
        Self::SlowLeaderDisk,
        Self::StalledStore,
        Self::CutLink,
        Self::TwoCutLinks,
        Self::BlockedPort,
        Self::SlowLeaderLinks,
        Self::StarvedLeader,
        Self::ThrottledLeader,
        Self::HungLeader,
        Self::SlowDisks,
        Self::LongLinks,
        Self::Overload,
        Self::ClientOverload,
        Self::PauseInOverload,
        Self::OverloadWithShortTimeout,
        Self::LinkOverload,
        Self::Bursts,
        Self::Import,
    ];

    /// Returns the number of remote clients that the phase uses.
    pub(crate) const fn remote_clients(self) -> usize {
        match self {
            Self::StalledStore
            | Self::HungLeader
            | Self::ClientOverload
            | Self::Bursts
            | Self::Import => 1,
            Self::PauseInOverload | Self::OverloadWithShortTimeout => 20,
            _ => 0,
        }
    }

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
            Self::ThrottledLeader => "throttled-leader",
            Self::HungLeader => "hung-leader",
            Self::SlowDisks => "slow-disks",
            Self::LongLinks => "long-links",
            Self::Overload => "overload",
            Self::ClientOverload => "client-overload",
            Self::PauseInOverload => "pause-in-overload",
            Self::OverloadWithShortTimeout => "overload-with-short-timeout",
            Self::LinkOverload => "link-overload",
            Self::Bursts => "bursts",
            Self::Import => "import",
        }
    }
}

/// Returns a plan whose only fault is `degradation`. Its options are the defaults, unless that
/// names one.
pub fn plan_with_degradation(
    degradation: Degradation,
    nodes: usize,
    on_disk: bool,
    seed: u64,
) -> Plan {
    let mut default = Plan::default();
    if degradation == Degradation::HungLeader {
        default.options.push(("election_timeout_ms".to_owned(), "10000".to_owned()));
    }
    Plan {
        seed,
        nodes,
        on_disk,
        forwarding: true,
        remote_clients: degradation.remote_clients().min(1),
        degradation: Some(degradation),
        // Other plans lower this capacity, so far that the queue of an overload evicts sessions.
        thresholds: vec![("request_ids".to_owned(), 262_144)],
        fault_ms: 3000,
        load: Workload { clients: 1, think_time: (100_000, 400_000), ..default.load },
        ..default
    }
}
