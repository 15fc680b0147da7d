//! A client that misuses request IDs: it floods the group with IDs from a fast clock, and reuses
//! IDs for other commands. The group must not evict an ID that is more than 5 s ahead of the group
//! time, and must detect each reuse (`request_id_abuse`).
//!
//! The client's commands only read, and are not part of the history. The request tracker still
//! checks that none is applied twice (`at_most_once`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::{Error, RaftError, Rejection, RequestId};

use super::command::{Call, Command};
use crate::group::SimGroup;
use crate::plan::Plan;
use crate::rng::SimRng;

/// The number of this client's first command. It is above the numbers of all other operations.
const FIRST_NUMBER: u64 = 1 << 40;
/// How far the greatest evicted ID may be ahead of the group time, in milliseconds.
const MAX_EVICTED_LEAD_MS: u64 = 5_000;
/// How far the IDs of a flood are ahead of the group time, in milliseconds.
const LEADS_MS: [u64; 4] = [2_000, 8_000, 540_000, 540_000];
/// The number of requests that are sent together. A flood is long enough to fill the dedup table.
const BATCH_LEN: u64 = 20;
const BATCHES_PER_FLOOD: u64 = 11;

struct Abuser {
    group: Arc<SimGroup>,
    nodes: usize,
    rng: SimRng,
    next_number: u64,
    /// The ID and the number of one applied command per batch.
    applied: Vec<(RequestId, u64)>,
}

/// Starts the client, which runs until the fault phase ends.
pub(crate) fn start(group: &Arc<SimGroup>, plan: &Plan) {
    let mut abuser = Abuser {
        group: Arc::clone(group),
        nodes: plan.nodes,
        rng: SimRng::new(group.seed, "request ID abuser"),
        next_number: FIRST_NUMBER,
        applied: Vec::new(),
    };
    let end = group.executor.sleep(/* node */ None, Duration::from_millis(plan.fault_ms));
    let task = async move {
        tokio::select! {
            biased;
            () = end => {}
            () = abuser.run() => {}
        }
    };
    group.executor.spawn(/* pid */ None, "client", Box::pin(task));
}

impl Abuser {
    async fn run(&mut self) {
        loop {
            let lead_ms = self.rng.choose(&LEADS_MS);
            for _ in 0..BATCHES_PER_FLOOD {
                self.send_batch(lead_ms).await;
            }
            // If the greatest evicted ID is too far ahead of the group time, these IDs fail as
            // evicted.
            self.send_batch(MAX_EVICTED_LEAD_MS + 2_000).await;
            for _ in 0..10 {
                self.sleep(300).await;
                self.reuse_id().await;
            }
        }
    }

    fn sleep(&self, millis: u64) -> impl Future<Output = ()> + use<> {
        self.group.executor.sleep(/* node */ None, Duration::from_millis(millis))
    }

    async fn send_batch(&mut self, lead_ms: u64) {
        self.sleep(10).await;
        let node = self.rng.index(self.nodes);
        let Some((_, member)) = self.group.forwarder(node) else { return };
        let time = member.new_request_id().created_at().0 + lead_ms;
        let numbers = self.next_number..self.next_number + BATCH_LEN;
        self.next_number = numbers.end;
        let requests: Vec<_> = numbers.map(|number| (request_id(time, number), number)).collect();
        let send = |&(id, number)| propose(&self.group, node, id, number);
        let results = join_all(requests.iter().map(send)).await;
        for (request, result) in requests.into_iter().zip(results) {
            if matches!(result, Some(Ok(()))) {
                self.applied.push(request);
                break;
            }
        }
    }

    /// Sends the ID of an applied command again, either with the same command or with a different
    /// command that has the same bytes in another order.
    async fn reuse_id(&mut self) {
        if self.applied.is_empty() {
            return;
        }
        let (id, number) = self.rng.choose(&self.applied);
        let node = self.rng.index(self.nodes);
        let is_reordered = self.rng.chance(700);
        // The rotated number is also above those of all other operations.
        let number = if is_reordered { number.rotate_left(8) } else { number };
        let result = propose(&self.group, node, id, number).await;
        let problem = match result {
            Some(Ok(())) if is_reordered => "succeeded with another command",
            Some(Err(Error::Rejected(Rejection::RequestIdReused { .. }))) if !is_reordered => {
                "was reported as reused by its own retry"
            }
            _ => return,
        };
        self.group.fail(format!("request_id_abuse: request {id} {problem} (node {node})"));
    }
}

/// Returns a UUIDv7: 48 bits of time, the version, the variant, and `number` as the random bits.
fn request_id(time_ms: u64, number: u64) -> RequestId {
    let uuid = u128::from(time_ms) << 80 | 7 << 76 | 2 << 62 | u128::from(number);
    uuid.try_into().expect("the bits must form a valid UUIDv7")
}

/// Proposes the command `number` on `node`, and fails the run if `id` is reported as evicted
/// although it is too far ahead of the group time. Returns `None` if the node is down or does not
/// respond.
async fn propose(
    group: &SimGroup,
    node: usize,
    id: RequestId,
    number: u64,
) -> Option<Result<(), Error>> {
    let executor = &group.executor;
    let requests = group.request_tracker.as_ref()?;
    let (pid, member) = group.forwarder(node)?;
    let command = Command { number, key: 0, call: Call::Read };
    // The tracker counts the IDs, to know whether the dedup table can be full.
    requests.end_attempt(requests.begin(number, Some(id), pid, executor.now()));
    let result = tokio::select! {
        biased;
        result = member.propose_once(id, command.encode(/* padding */ 0)) => result,
        () = executor.sleep(/* node */ None, Duration::from_secs(1)) => return None,
    };
    let lead_ms = id.created_at().0.saturating_sub(requests.max_group_time().0);
    if let Err(Error::Unknown(status)) = &result
        && status.is(RaftError::ESTALE)
        && lead_ms > MAX_EVICTED_LEAD_MS
    {
        group.fail(format!(
            "request_id_abuse: an ID that is {lead_ms} ms ahead was evicted: {status}"
        ));
    }
    Some(result.map(drop))
}
