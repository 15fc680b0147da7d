//! Corrupt files on one member of a group with data directories. The group loses no acknowledged
//! write, and repairs the member without an operator.
#![cfg(all(feature = "wal", feature = "bolt"))]

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use jraft_core::status::ProblemKind;
use jraft_core::status::Role;
use jraft_rpc::internal::PipeNet;

use crate::recovery::builder;
use crate::support::cluster::Typed;
use crate::support::counter::Counter;
use crate::support::faults;
use crate::support::{PEERS, TEST_TIMEOUT, in_virtual_time, runtime_options, sleep_ms, wait_until};

// Indexes into `PEERS`.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

const BLOCK_BYTES: usize = 4096;

/// Three counters with small log segments.
type Cluster = crate::support::Cluster<Typed<Counter>>;

impl Cluster {
    /// Starts all members, makes A the leader, and counts to 10.
    async fn start_and_add_10() -> Self {
        let mut options = runtime_options();
        options.wal_segment_bytes = 8192;
        let mut cluster = Self::with_directories(options);
        (cluster.group, cluster.options.election_timeout_ms) = ("sum", 300);
        // As after a kill, the members stop without a final snapshot.
        cluster.options.shutdown_timeout_ms = 0;
        cluster.start(&[A, B, C]).await;
        cluster.make_leader(A).await;
        cluster.add(A, 10).await;
        sleep_ms(500).await;
        cluster
    }

    /// Adds 1 to the counter `count` times.
    async fn add(&self, i: usize, count: usize) {
        for _ in 0..count {
            self.handle(i).propose(1).await.unwrap();
        }
    }

    fn path(&self, i: usize, file: &str) -> PathBuf {
        self.dir(i).join(file)
    }

    /// Returns the log segments of member `i` that contain entries, oldest first.
    fn segments(&self, i: usize) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.path(i, "log")).unwrap().map(|entry| entry.unwrap().path());
        let mut paths: Vec<_> = paths
            .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
            .filter(|path| used_bytes(&fs::read(path).unwrap()) > BLOCK_BYTES)
            .collect();
        paths.sort();
        paths
    }

    fn newest_segment(&self, i: usize) -> PathBuf {
        self.segments(i).pop().unwrap()
    }

    /// Corrupts entry 30 in each segment of member `i`. `FORMAT.md` specifies the header.
    fn flip_bit_in_entry_30(&self, i: usize) {
        let has_entry = |header: &[u8]| {
            let count = u64::from(header[12]);
            let first = u64::from_le_bytes(header[16..24].try_into().unwrap());
            matches!(header[4..12], [1 | 2, 0, 0, 0, 1, 0, 0, 0])
                && 30_u64.checked_sub(first).is_some_and(|position| position < count)
        };
        for segment in self.segments(i) {
            edit(segment, |bytes| {
                if let Some(offset) = bytes.windows(40).rposition(has_entry) {
                    bytes[offset + 40] ^= 1;
                }
            });
        }
    }

    /// Asserts that all members count `expected`, and that each is a voter with all its data.
    async fn assert_repaired(&self, expected: i64) {
        for i in [A, B, C] {
            wait_until(|| self.node(i).report().is_ready()).await;
            assert_eq!(self.handle(i).read(|sum| sum.0).await.unwrap(), expected);
            assert!(!self.node(i).report().lost_data);
            assert_eq!(self.node(i).status().conf.to_string(), PEERS.join(","));
        }
    }

    async fn assert_no_leader(&self, i: usize) {
        let leader = self.node(i).wait_for_leader(Duration::from_secs(5)).await;
        assert!(leader.is_err(), "too few intact voters are running, but {leader:?} leads");
    }
}

/// Returns the length of `bytes` without trailing zeros.
fn used_bytes(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |position| position + 1)
}

/// Changes a file. `change` receives its bytes without trailing zeros.
fn edit(path: PathBuf, change: impl FnOnce(&mut [u8])) {
    let mut bytes = fs::read(&path).unwrap();
    let used = used_bytes(&bytes);
    change(&mut bytes[..used]);
    fs::write(path, bytes).unwrap();
}

/// Flips a bit in the last record of a segment.
fn flip_bit_near_end(segment: PathBuf) {
    edit(segment, |bytes| bytes[bytes.len() - 6] ^= 1);
}

/// Counts to 60 while C is down after 10. Stops B and A, calls `corrupt`, and starts B and C. These
/// two must wait for A, the only intact member with all writes.
async fn assert_b_and_c_wait_for_a(mut cluster: Cluster, corrupt: impl FnOnce(&Cluster)) {
    cluster.stop(&[B, A]).await;
    corrupt(&cluster);
    cluster.start(&[B, C]).await;
    cluster.assert_no_leader(C).await;
    assert!(cluster.node(B).report().lost_data);
    let warnings = faults(cluster.node(C), ProblemKind::NoLeader);
    assert!(warnings.contains("b:1 is excluded from the quorum because it lost"), "{warnings}");
    // The loss is still known after a restart, when the files no longer show it.
    cluster.stop(&[B]).await;
    cluster.start(&[B]).await;
    cluster.assert_no_leader(C).await;
    cluster.start(&[A]).await;
    cluster.assert_repaired(60).await;
    // B counts toward the quorum again.
    cluster.stop(&[A]).await;
    assert_eq!(cluster.handle(C).propose(1).await.unwrap(), 61);
}

/// Returns a group that has counted to 60, and in which C was stopped at 10.
async fn cluster_with_lagging_c() -> Cluster {
    with_lagging_c(Cluster::start_and_add_10().await).await
}

async fn with_lagging_c(mut cluster: Cluster) -> Cluster {
    cluster.stop(&[C]).await;
    cluster.add(A, 50).await;
    cluster
}

#[test]
fn deleted_newest_segment_loses_no_write() {
    in_virtual_time(async {
        // Also delete the empty segment that is prepared in advance, so that no gap remains.
        let delete = |cluster: &Cluster| {
            let newest = cluster.newest_segment(B);
            let entries = fs::read_dir(cluster.path(B, "log")).unwrap();
            let paths = entries.map(|entry| entry.unwrap().path());
            paths.filter(|path| *path >= newest).for_each(|path| fs::remove_file(path).unwrap());
        };
        assert_b_and_c_wait_for_a(cluster_with_lagging_c().await, delete).await;
    });
}

#[test]
fn zeroed_last_block_loses_no_write() {
    in_virtual_time(async {
        let zero_last_block = |cluster: &Cluster| {
            edit(cluster.newest_segment(B), |bytes| {
                bytes.chunks_mut(BLOCK_BYTES).last().unwrap().fill(0);
            });
        };
        assert_b_and_c_wait_for_a(cluster_with_lagging_c().await, zero_last_block).await;
    });
}

#[test]
fn flipped_bit_in_last_entry_after_kill_loses_no_write() {
    in_virtual_time(async {
        let cluster = cluster_with_lagging_c().await;
        sleep_ms(5000).await;
        // The files of a running node are what a kill would leave.
        let files: Vec<_> = ["", "log"]
            .into_iter()
            .flat_map(|dir| fs::read_dir(cluster.path(B, dir)).unwrap())
            .map(|entry| entry.unwrap().path())
            .filter_map(|path| Some((fs::read(&path).ok()?, path)))
            .collect();
        let kill_and_flip = |cluster: &Cluster| {
            files.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
            flip_bit_near_end(cluster.newest_segment(B));
        };
        assert_b_and_c_wait_for_a(cluster, kill_and_flip).await;
    });
}

/// C installs a snapshot, which is then the only place where it stores the early entries.
#[test]
fn missing_snapshot_is_replaced_and_can_be_brought_back_until_then() {
    in_virtual_time(async {
        let mut cluster = Cluster::start_and_add_10().await;
        cluster.stop(&[C]).await;
        fs::remove_dir_all(cluster.path(C, "")).unwrap();
        cluster.start(&[C]).await;
        cluster.assert_repaired(10).await;
        cluster.add(A, 5).await;
        cluster.assert_repaired(15).await;
        cluster.stop(&[C, B, A]).await;
        let (snapshots, moved) = (cluster.path(C, "snapshot"), cluster.root().join("moved"));
        fs::rename(&snapshots, &moved).unwrap();
        cluster.start(&[C]).await;
        assert_eq!(cluster.node(C).status().last_log.index.0, 0);
        cluster.assert_no_leader(C).await;

        cluster.stop(&[C]).await;
        fs::rename(&moved, &snapshots).unwrap();
        cluster.start(&[C]).await;
        let status = cluster.node(C).status();
        assert!(
            status.last_log.index.0 >= status.snapshot.index.0 + 5,
            "the log was discarded: {status:?}"
        );

        cluster.stop(&[C]).await;
        fs::remove_dir_all(&snapshots).unwrap();
        cluster.start(&[A, B, C]).await;
        cluster.assert_repaired(15).await;
        cluster.stop(&[C]).await;
        cluster.start(&[C]).await;
        assert!(!cluster.node(C).report().lost_data);
    });
}

#[test]
fn forced_configuration_recovers_group_with_too_few_intact_voters() {
    in_virtual_time(async {
        let mut cluster = cluster_with_lagging_c().await;
        cluster.stop(&[B, A]).await;
        fs::remove_file(cluster.path(A, "END")).unwrap();
        fs::remove_file(cluster.newest_segment(B)).unwrap();
        cluster.start(&[A, B, C]).await;
        cluster.assert_no_leader(C).await;
        for i in [C, B, A] {
            cluster.node(i).reset_peers(PEERS.join(",").parse().unwrap()).await.unwrap();
        }
        cluster.assert_repaired(60).await;
    });
}

/// The leader has restarted, so it must read the entries for C from its disk.
#[test]
fn leader_sends_snapshot_in_place_of_corrupt_entry() {
    // C lags or has an empty disk, and the leader's snapshot covers the corrupt entry or does not.
    for (is_wiped, is_covered) in [(false, false), (false, true), (true, true)] {
        in_virtual_time(async {
            let mut cluster = cluster_with_lagging_c().await;
            if is_covered {
                cluster.node(A).snapshot().await.unwrap();
            }
            cluster.stop(&[A]).await;
            cluster.start(&[A]).await;
            cluster.make_leader(A).await;
            assert_eq!(cluster.handle(A).read(|sum| sum.0).await.unwrap(), 60);
            // The log may have an intact copy of the entry in its write buffer.
            sleep_ms(3000).await;
            cluster.flip_bit_in_entry_30(A);
            if is_wiped {
                fs::remove_dir_all(cluster.path(C, "")).unwrap();
            }
            let term = cluster.node(A).status().term;
            cluster.start(&[C]).await;
            cluster.assert_repaired(60).await;
            let status = cluster.node(A).status();
            assert_eq!((status.role, status.term), (Role::Leader, term));
            let status = cluster.node(C).status();
            assert!(status.snapshot.index.0 > 60, "{is_wiped} {is_covered}: {status:?}");
            // The corrupt entry does no harm at the next start either.
            cluster.stop(&[A]).await;
            cluster.start(&[A]).await;
            cluster.assert_repaired(60).await;
        });
    }
}

/// B reads its old entries only once there is a leader, in order to apply them.
#[test]
fn restart_repairs_corrupt_entry_that_is_not_applied() {
    in_virtual_time(async {
        let mut cluster = cluster_with_lagging_c().await;
        cluster.stop(&[B, A]).await;
        cluster.start(&[B]).await;
        cluster.flip_bit_in_entry_30(B);
        cluster.start(&[A, C]).await;
        wait_until(|| cluster.node(B).status().role == Role::Error).await;
        let error = cluster.node(B).status().error.unwrap().to_string();
        assert!(error.contains(".wal is corrupt at entry") && error.contains("restart"), "{error}");
        cluster.stop(&[B]).await;
        cluster.start(&[B]).await;
        cluster.assert_repaired(60).await;
    });
}

#[test]
fn single_voter_that_may_have_lost_entries_waits_for_operator() {
    in_virtual_time(async {
        let (dir, net) = (tempfile::tempdir().unwrap(), PipeNet::new());
        let start = || builder(&net, "a:1", "a:1", dir.path()).start_app(Counter::default());
        let service = start().await.unwrap();
        service.handle().propose(3).await.unwrap();
        service.shutdown().await.unwrap();
        fs::remove_file(dir.path().join("END")).unwrap();
        let service = start().await.unwrap();
        service.node().wait_for_leader(Duration::from_secs(5)).await.unwrap_err();
        let warnings = faults(service.node(), ProblemKind::NoLeader);
        assert!(warnings.contains("lost its data") && warnings.contains("reset-peers"));
        service.node().reset_peers("a:1".parse().unwrap()).await.unwrap();
        assert_eq!(service.handle().propose(1).await.unwrap(), 4);
    });
}

#[test]
fn corrupt_entries_that_snapshots_cover_are_harmless_even_on_two_members() {
    in_virtual_time(async {
        let mut cluster = cluster_with_lagging_c().await;
        for i in [A, B] {
            assert_eq!(cluster.handle(i).read(|sum| sum.0).await.unwrap(), 60);
            cluster.node(i).snapshot().await.unwrap();
        }
        cluster.add(A, 1).await;
        cluster.stop(&[B, A]).await;
        for i in [A, B] {
            cluster.flip_bit_in_entry_30(i);
        }
        cluster.start(&[A, B]).await;
        cluster.node(A).wait_for_leader(TEST_TIMEOUT).await.unwrap();
        // The leader finds the corruption when it reads the entries for C.
        cluster.start(&[C]).await;
        cluster.assert_repaired(61).await;
        assert!(cluster.node(C).status().snapshot.index.0 > 60);
        cluster.stop(&[C, B, A]).await;
        cluster.start(&[A, B]).await;
        assert!([A, B].iter().all(|&i| !cluster.node(i).report().lost_data));
    });
}

/// Saves a snapshot on member `i`, and returns its directory.
async fn save_snapshot(cluster: &Cluster, i: usize) -> PathBuf {
    cluster.handle(i).read(|_| ()).await.unwrap();
    let last = cluster.node(i).snapshot().await.unwrap();
    cluster.path(i, &format!("snapshot/1-sum/snapshot_{}", last.index))
}

/// The group is idle, and C needs the snapshot because it has an empty disk.
#[test]
fn leader_replaces_snapshot_that_became_corrupt() {
    let damages: [fn(PathBuf); 3] = [
        |file| edit(file, |bytes| bytes[0] ^= 1),
        |file| fs::write(file, "").unwrap(),
        |file| fs::remove_file(file).unwrap(),
    ];
    for damage in damages {
        in_virtual_time(async {
            let mut cluster = Cluster::start_and_add_10().await;
            cluster.stop(&[C]).await;
            fs::remove_dir_all(cluster.path(C, "")).unwrap();
            damage(save_snapshot(&cluster, A).await.join("state"));
            let term = cluster.node(A).status().term;
            cluster.start(&[C]).await;
            cluster.assert_repaired(10).await;
            assert!(cluster.node(C).status().snapshot.index.0 > 10);
            assert_eq!(cluster.node(A).status().term, term);
        });
    }
}

#[test]
fn flipped_address_in_snapshot_table_does_not_change_members() {
    in_virtual_time(async {
        let mut cluster = Cluster::start_and_add_10().await;
        let table = save_snapshot(&cluster, B).await.join("__raft_snapshot_meta");
        cluster.stop(&[C, B, A]).await;
        edit(table, |bytes| {
            let address = PEERS[C].as_bytes();
            let offset = bytes.windows(address.len()).position(|text| text == address).unwrap();
            bytes[offset] ^= 4;
        });
        cluster.start(&[B]).await;
        assert_eq!(cluster.node(B).status().conf.to_string(), PEERS.join(","));
        cluster.start(&[A, C]).await;
        cluster.make_leader(B).await;
        cluster.assert_repaired(10).await;
    });
}

/// C has installed its snapshot, so its log lacks the earlier entries.
#[test]
fn member_with_corrupt_snapshot_and_compacted_log_is_repaired() {
    in_virtual_time(async {
        let mut cluster = Cluster::start_and_add_10().await;
        cluster.stop(&[C]).await;
        fs::remove_dir_all(cluster.path(C, "")).unwrap();
        cluster.start(&[C]).await;
        cluster.assert_repaired(10).await;
        let snapshot = save_snapshot(&cluster, C).await;
        cluster.stop(&[C, B, A]).await;
        edit(snapshot.join("state"), |bytes| bytes[0] ^= 1);
        cluster.start(&[C]).await;
        assert!(cluster.node(C).report().lost_data);
        cluster.start(&[A, B]).await;
        cluster.assert_repaired(10).await;
    });
}
