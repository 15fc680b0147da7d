//! Collects the recent events that each member keeps in its flight recorder, and converts their
//! timestamps to the local clock.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, Endpoint, GroupId, PeerId, RaftError, Status};

use super::cli_service::CliService;
use super::inventory::Inventory;
use super::leader::DISCOVERY_TIMEOUT;
use super::members::confirmed_leader;
use super::split_brain::is_in_other_group;
use crate::explain::Record;
use crate::group_summary::GroupSummary;
use crate::report::in_millis;
use crate::service::admin::processors::{CLOCK_RPC, RECORDS_RPC};

/// The number of clock samples per member. The one with the shortest round trip is used.
const CLOCK_SAMPLES: u32 = 5;
/// Timeout for downloading the records. It is generous because the response may be large and the
/// link slow. A member that is down does not make the caller wait this long, because the preceding
/// clock query already fails.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of downloads in flight when the records of all groups are collected.
const CONCURRENT_DOWNLOADS: usize = 32;

const OTHER_GROUP_ERROR: &str = "it belongs to another group with the same name; \
    see \"Split brain\" in docs/operations.md";

/// The flight recorder data of one member, as returned by [`CliService::get_records`].
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct MemberRecords {
    /// The member.
    pub peer: PeerId,
    /// Its records, with timestamps converted to the local clock.
    ///
    /// The error is `ENOENT` if the member runs SOFAJRaft, which has no flight recorder, and
    /// `EINVAL` if it belongs to another group with the same name.
    pub records: Result<Vec<Record>, Status>,
}

/// The flight recorder data of all groups, as returned by [`CliService::get_cluster_records`].
#[non_exhaustive]
#[derive(Clone, Debug, Default)]
pub struct ClusterRecords {
    /// The records of each group, with timestamps converted to the local clock.
    pub groups: BTreeMap<GroupId, Vec<Record>>,
    /// The processes whose records are incomplete, each with its first error.
    pub errors: BTreeMap<Endpoint, Status>,
}

impl CliService {
    /// Returns the flight recorder data of all nodes in `inventory`. Measures the clock offset once
    /// per process, and skips a process after its first timeout.
    #[doc(hidden)]
    pub async fn get_cluster_records(&self, inventory: &Inventory) -> ClusterRecords {
        let mut result = ClusterRecords::default();
        let mut nodes: Vec<&GroupSummary> = Vec::new();
        for view in inventory.best_views() {
            for node in inventory.groups[&view.group].values() {
                if node.cluster_id.conflicts_with(view.cluster_id) {
                    let message = format!("in {}, {OTHER_GROUP_ERROR}", node.group);
                    let error = Status::new(RaftError::EINVAL, message);
                    result.errors.insert(node.id.endpoint().clone(), error);
                } else {
                    nodes.push(node);
                }
            }
        }
        let one_per_process: BTreeMap<_, _> =
            nodes.iter().map(|node| (node.id.endpoint(), *node)).collect();
        let deadline = self.env.clock.now() + DISCOVERY_TIMEOUT;
        let mut measurements = Vec::new();
        for node in one_per_process.values() {
            measurements.push(self.measure_clock_offset(&node.group, &node.id, deadline));
        }
        let mut offsets: BTreeMap<&Endpoint, Result<i64, Status>> =
            one_per_process.keys().copied().zip(join_all(measurements).await).collect();
        for (position, batch) in nodes.chunks(CONCURRENT_DOWNLOADS).enumerate() {
            self.report_progress(position * CONCURRENT_DOWNLOADS, nodes.len());
            let mut downloads = Vec::new();
            for node in batch {
                let offset_ms = offsets[node.id.endpoint()].clone();
                downloads.push(async move {
                    self.download_records(&node.group, &node.id, offset_ms?).await
                });
            }
            for (node, records) in batch.iter().zip(join_all(downloads).await) {
                let address = node.id.endpoint();
                match records {
                    Ok(records) => {
                        result.groups.entry(node.group.clone()).or_default().extend(records)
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
        let unlisted = inventory.processes.iter();
        result.errors.extend(
            unlisted.filter_map(|(address, listed)| Some((address.clone(), listed.clone().err()?))),
        );
        result
    }

    /// Returns the flight recorder data of the nodes in `conf` and of every member discovered
    /// through them, sorted by peer ID. Pass the records to [`explain`](crate::admin::explain).
    ///
    /// Unresponsive members delay the call by at most 4 seconds. Downloading the records over a
    /// slow link can take up to 5 seconds more.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn get_records(&self, group: &GroupId, conf: &Configuration) -> Vec<MemberRecords> {
        let members = self.get_member_statuses(group, conf).await;
        let deadline = self.env.clock.now() + DISCOVERY_TIMEOUT;
        let leader = confirmed_leader(&members);
        let requests = FuturesUnordered::new();
        for member in &members {
            let peer = member.peer.clone();
            let is_in_other_group = leader.is_some_and(|leader| is_in_other_group(member, leader));
            requests.push(async move {
                let records = if is_in_other_group {
                    Err(Status::new(RaftError::EINVAL, OTHER_GROUP_ERROR))
                } else {
                    self.request_records(group, &peer, deadline).await
                };
                MemberRecords { peer, records }
            });
        }
        let mut results: Vec<MemberRecords> = requests.collect().await;
        results.sort_by(|a, b| a.peer.cmp(&b.peer));
        results
    }

    /// Measures the clock offset of `peer`, then downloads its records and converts their
    /// timestamps. `deadline` limits only the measurement.
    async fn request_records(
        &self,
        group: &GroupId,
        peer: &PeerId,
        deadline: MonoTime,
    ) -> Result<Vec<Record>, Status> {
        let offset_ms = self.measure_clock_offset(group, peer, deadline).await?;
        self.download_records(group, peer, offset_ms).await
    }

    /// Returns the milliseconds to add to a timestamp of `peer`.
    async fn measure_clock_offset(
        &self,
        group: &GroupId,
        peer: &PeerId,
        deadline: MonoTime,
    ) -> Result<i64, Status> {
        let mut best_sample = (Duration::MAX, 0);
        for sample in 0..CLOCK_SAMPLES {
            let start = self.env.clock.now();
            // On a slow link, stop sampling once half of the time allowed for it has elapsed.
            if sample > 0 && start + DISCOVERY_TIMEOUT / 2 > deadline {
                break;
            }
            let local_clock_ms = self.env.wall_ms();
            let remote_clock_ms: u64 =
                self.query(CLOCK_RPC, group, peer, deadline.since(start)).await?;
            let round_trip = self.env.clock.now().since(start);
            // Assume that the member read its clock halfway through the round trip. The resulting
            // offset is wrong by at most half a round trip.
            let midpoint_ms = local_clock_ms.saturating_add(in_millis(round_trip / 2));
            best_sample = best_sample.min((round_trip, clock_offset(midpoint_ms, remote_clock_ms)));
        }
        let (_, offset_ms) = best_sample;
        Ok(offset_ms)
    }

    async fn download_records(
        &self,
        group: &GroupId,
        peer: &PeerId,
        offset_ms: i64,
    ) -> Result<Vec<Record>, Status> {
        let mut records: Vec<Record> =
            self.query(RECORDS_RPC, group, peer, RECORDS_TIMEOUT).await?;
        for record in &mut records {
            record.at = record.at.saturating_add_signed(offset_ms);
        }
        Ok(records)
    }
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
