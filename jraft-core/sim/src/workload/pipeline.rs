//! A client that proposes commands on one member without awaiting the earlier ones. The member then
//! has several batches in flight when a failure occurs, and newer commands queued behind them. The
//! request tracker checks that they are applied in the order of the calls (`call_order`).
//!
//! The commands only read, and are not part of the history.

use std::sync::Arc;
use std::time::Duration;

use super::command::{Call, Command};
use super::forwarding::AttemptChecker;
use crate::group::SimGroup;
use crate::plan::Plan;
use crate::rng::SimRng;

/// The number of this client's first command. It is above the numbers in the history.
const FIRST_NUMBER: u64 = 1 << 41;
/// The pauses between two commands, in microseconds. Commands without a pause share a batch.
const PAUSES_MICROS: [u64; 6] = [0, 0, 100, 1_000, 20_000, 150_000];

/// Starts the client, which runs until the fault phase ends.
pub(crate) fn start(group: &Arc<SimGroup>, plan: &Plan) {
    let executor = Arc::clone(&group.executor);
    let nodes = plan.nodes;
    let group = Arc::clone(group);
    let mut rng = SimRng::new(group.seed, "pipelining client");
    let task = async move {
        let mut node = rng.index(nodes);
        for number in (FIRST_NUMBER..).take_while(|_| !group.history.are_clients_throttled()) {
            let has_id = rng.chance(300);
            if !propose(&group, node, number, has_id) || rng.chance(10) {
                node = rng.index(nodes);
            }
            let pause = Duration::from_micros(rng.choose(&PAUSES_MICROS));
            group.executor.sleep(/* node */ None, pause).await;
        }
    };
    executor.spawn(/* pid */ None, "client", Box::pin(task));
}

/// Proposes a command, and spawns a task that checks its result. Returns `false` if `node` is down.
fn propose(group: &Arc<SimGroup>, node: usize, number: u64, has_id: bool) -> bool {
    let (Some(requests), Some((pid, member))) = (&group.request_tracker, group.forwarder(node))
    else {
        return false;
    };
    let id = has_id.then(|| member.new_request_id());
    let command = Command { number, key: 0, call: Call::Read }.encode(/* padding */ 0);
    let attempt = requests.begin(number, id, pid, group.executor.now());
    let proposal = member.propose_requiring_version(id, &command, /* version */ 1);
    let checker = AttemptChecker { group: Arc::clone(group), attempt, pid, number, member };
    let task = async move {
        checker.check(proposal.with_index().await).await;
    };
    group.executor.spawn(Some(pid), "request", Box::pin(task));
    true
}
