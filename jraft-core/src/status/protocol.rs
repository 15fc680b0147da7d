//! Summarizes the protocol versions of some processes, for an operator who upgrades the library.

use std::collections::BTreeSet;
use std::fmt;

use jraft_consensus::NodeReport;
use jraft_spi::Endpoint;
use serde::Serialize;

use super::format::list;
use super::inventory::{Group, member_versions};

/// How far an upgrade of jraft itself has come. `Display` prints this in one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ProtocolState {
    /// The highest protocol version that a log records. No older binary can run.
    pub active: u32,
    /// The highest protocol version of any binary.
    pub newest: u32,
    /// The processes that have an older binary than that. Until the version is active, these are
    /// also the processes that are down, because they may return with one.
    pub behind: BTreeSet<Endpoint>,
}

/// Combines the `replicas` that have responded with the protocol version of each process, which
/// is `None` if that is down. Returns `None` if no replica knows the active version.
pub fn protocol_state<'a>(
    replicas: impl IntoIterator<Item = &'a NodeReport>,
    processes: &[(&Endpoint, Option<u32>)],
) -> Option<ProtocolState> {
    let recorded = replicas.into_iter().map(|replica| replica.active_protocol_version);
    let active = recorded.max().filter(|version| *version > 0)?;
    let newest = processes.iter().filter_map(|(_, version)| *version).fold(active, u32::max);
    let behind = processes.iter().filter(|(_, version)| version.unwrap_or(active) < newest);
    Some(ProtocolState {
        active,
        newest,
        behind: behind.map(|(process, _)| (*process).clone()).collect(),
    })
}

impl ProtocolState {
    /// Returns `None` unless `has_leaders`, because the members may not have applied their logs.
    pub(super) fn of<'a>(
        groups: impl IntoIterator<Item = &'a Group> + Clone,
        has_leaders: bool,
    ) -> Option<Self> {
        let processes = member_versions(groups.clone(), |node| node.protocol_version);
        let replicas = groups.into_iter().flat_map(|group| group.nodes.values());
        protocol_state(replicas, &processes).filter(|_| has_leaders)
    }

    /// Returns whether some process is [behind](Self::behind). Otherwise a status for people omits
    /// the protocol version.
    pub fn is_relevant(&self) -> bool {
        !self.behind.is_empty()
    }
}

impl fmt::Display for ProtocolState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { active, newest, behind } = self;
        write!(f, "Protocol version {active} of jraft is active.")?;
        let behind = list(behind);
        match self.is_relevant() {
            true if active < newest => write!(
                f,
                " The library can still be rolled back, because version {newest} waits for {behind}."
            ),
            true => write!(f, " The library cannot be rolled back: upgrade {behind}."),
            false => Ok(()),
        }
    }
}
