//! Nodes tell tools what they remember, and what their clocks show.

use std::sync::Arc;

use jraft_spi::rpc::{UserMessage, UserProcessor};
use jraft_spi::{GroupId, PeerId};

use super::rpc::{MOST, Tells, ask_node};
use crate::explain::Record;
use crate::node::{Node, NodeManager};

/// Answer for all nodes of a runtime.
pub(in crate::service) fn tell_records(manager: &Arc<NodeManager>) -> [Arc<dyn UserProcessor>; 2] {
    let records = Tells { question: RECORDS, manager: Arc::clone(manager), tell: newest_records };
    let clock = Tells {
        question: CLOCK,
        manager: Arc::clone(manager),
        tell: |node| node.inner().env.wall_ms(),
    };
    [Arc::new(records), Arc::new(clock)]
}

/// Those that fit into an answer.
fn newest_records(node: &Node) -> Vec<Record> {
    let mut records = node.recorder();
    while rmp_serde::to_vec_named(&records).is_ok_and(|answer| answer.len() > MOST) {
        records.drain(..records.len().div_ceil(2));
    }
    records
}

/// Asks a node what it remembers.
pub(crate) fn records_request(group: &GroupId, peer: &PeerId) -> UserMessage {
    ask_node(RECORDS, group, peer)
}

/// Asks a node for its wall clock, in milliseconds since 1970.
pub(crate) fn clock_request(group: &GroupId, peer: &PeerId) -> UserMessage {
    ask_node(CLOCK, group, peer)
}

const RECORDS: &str = "jraft.Records";
const CLOCK: &str = "jraft.Clock";
