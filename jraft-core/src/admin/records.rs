//! Collects the recent events that each member keeps in its flight recorder, and converts their
//! timestamps to the local clock.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_consensus::NodeStatus;
use jraft_consensus::health::report::in_millis;
use jraft_spi::env::BoxFuture;
use jraft_spi::{Endpoint, GroupId, RaftError, Status};

use super::cli_service::CliService;
use super::leader::DISCOVERY_TIMEOUT;
use crate::explain::Record;
use crate::service::admin::records::{RECORDS_RPC, RecordsRequest, RecordsResponse};
use crate::status::inventory::{Inventory, SPLIT_BRAIN_ADVICE, are_in_different_groups};

/// The number of clock samples per member. The one with the shortest round trip is used.
const CLOCK_SAMPLES: u32 = 5;
/// Timeout for downloading the records. It is generous because the response may be large and the
/// link slow. A member that is down does not make the caller wait this long, because the preceding
/// clock query already fails.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of downloads in flight.
const CONCURRENT_DOWNLOADS: usize = 32;

/// The records of the flight recorders of an inventory's nodes.
#[derive(Clone, Debug, Default)]
pub struct Recordings {
    /// The records of each group, with timestamps converted to the local clock.
    pub groups: BTreeMap<GroupId, Vec<Record>>,
    /// The processes whose records are incomplete, each with its first error. `ENOENT` means that
    /// the process runs SOFAJRaft, which has no flight recorder, or that the node has stopped.
    pub errors: BTreeMap<Endpoint, Status>,
}

/// One measurement of a member's clock. The most accurate one sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ClockSample {
    round_trip: Duration,
    offset_ms: i64,
}

impl CliService {
    /// Returns the records of all nodes in `inventory`. Measures the clock offset once per process,
    /// and skips a process after its first timeout.
    pub(crate) async fn records(&self, inventory: &Inventory) -> Recordings {
        self.records_boxed(inventory).await
    }

    #[inline(never)]
    fn records_boxed<'a>(&'a self, inventory: &'a Inventory) -> BoxFuture<'a, Recordings> {
        Box::pin(async move {
            let mut result = Recordings::default();
            let nodes = select_nodes(inventory, &mut result.errors);
            let one_per_process: BTreeMap<_, _> =
                nodes.iter().map(|node| (node.id.endpoint(), *node)).collect();
            let measurements: Vec<_> =
                one_per_process.values().map(|node| self.measure_clock_offset(node)).collect();
            let mut offsets: BTreeMap<&Endpoint, Result<i64, Status>> =
                one_per_process.keys().copied().zip(join_all(measurements).await).collect();

            for (position, batch) in nodes.chunks(CONCURRENT_DOWNLOADS).enumerate() {
                self.report_progress(position * CONCURRENT_DOWNLOADS, nodes.len());
                let mut downloads = Vec::new();
                for node in batch {
                    let offset_ms = offsets[node.id.endpoint()].clone();
                    downloads.push(async move { self.download_records(node, offset_ms?).await });
                }
                for (node, records) in batch.iter().zip(join_all(downloads).await) {
                    let address = node.id.endpoint();
                    match records {
                        Ok(records) => {
                            result.groups.entry(node.group.clone()).or_default().extend(records);
                        }
                        Err(error) => {
                            if error.is(RaftError::ETIMEDOUT) {
                                offsets.insert(address, Err(error.clone()));
                            }
                            result.errors.entry(address.clone()).or_insert(error);
                        }
                    }
                }
            }
            result
        })
    }

    /// Returns the milliseconds to add to a timestamp of `node`.
    async fn measure_clock_offset(&self, node: &NodeStatus) -> Result<i64, Status> {
        let request = RecordsRequest {
            group: node.group.clone(),
            peer: node.id.clone(),
            is_clock_only: true,
        };
        let deadline = self.env.clock.now() + DISCOVERY_TIMEOUT;
        let mut samples = Vec::new();
        for sample in 0..CLOCK_SAMPLES {
            let start = self.env.clock.now();
            // On a slow link, stop sampling once half of the time allowed for it has elapsed.
            if sample > 0 && start + DISCOVERY_TIMEOUT / 2 > deadline {
                break;
            }
            let local_clock_ms = self.env.wall_ms();
            let RecordsResponse { wall_ms, .. } = self
                .query(RECORDS_RPC, node.id.endpoint(), &request, deadline.since(start))
                .await?;
            let round_trip = self.env.clock.now().since(start);
            // Assume that the member read its clock halfway through the round trip. The resulting
            // offset is wrong by at most half a round trip.
            let midpoint_ms = local_clock_ms.saturating_add(in_millis(round_trip / 2));
            samples.push(ClockSample { round_trip, offset_ms: clock_offset(midpoint_ms, wall_ms) });
        }
        let best_sample = samples.into_iter().min().expect("the first sample is always taken");
        Ok(best_sample.offset_ms)
    }

    async fn download_records(
        &self,
        node: &NodeStatus,
        offset_ms: i64,
    ) -> Result<Vec<Record>, Status> {
        let request = RecordsRequest {
            group: node.group.clone(),
            peer: node.id.clone(),
            is_clock_only: false,
        };
        let RecordsResponse { mut records, .. } =
            self.query(RECORDS_RPC, node.id.endpoint(), &request, RECORDS_TIMEOUT).await?;
        for record in &mut records {
            record.at = record.at.saturating_add_signed(offset_ms);
        }
        Ok(records)
    }
}

/// Returns the nodes whose records can be used, and adds the other processes to `errors`.
fn select_nodes<'a>(
    inventory: &'a Inventory,
    errors: &mut BTreeMap<Endpoint, Status>,
) -> Vec<&'a NodeStatus> {
    for (address, listing) in &inventory.processes {
        if let Some(error) = listing.error() {
            errors.insert(address.clone(), error.clone());
        }
    }

    let mut nodes = Vec::new();
    for (name, group) in &inventory.groups {
        let view = group.view();
        for (peer, node) in &group.nodes {
            if are_in_different_groups(node, view) {
                let message =
                    format!("it belongs to another group named {name}; {SPLIT_BRAIN_ADVICE}");
                errors.insert(peer.endpoint().clone(), Status::new(RaftError::EINVAL, message));
            } else {
                nodes.push(&node.status);
            }
        }
    }
    nodes
}

/// Returns the offset that converts a remote timestamp to the local clock.
fn clock_offset(local_clock_ms: u64, remote_clock_ms: u64) -> i64 {
    local_clock_ms.wrapping_sub(remote_clock_ms).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_converts_remote_timestamps_to_local_clock() {
        let convert =
            |time: u64, local, remote| time.saturating_add_signed(clock_offset(local, remote));
        assert_eq!(convert(10_000, 90_000, 20_000), 80_000);
        assert_eq!(convert(80_000, 20_000, 90_000), 10_000);
    }
}
