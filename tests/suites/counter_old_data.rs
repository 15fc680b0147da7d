//! An earlier version of the example counter implemented `StateMachine`, with its own encoding for
//! commands and snapshots. The current version, an `App`, must reject data in that encoding instead
//! of misreading it as another value.

use std::path::Path;
use std::time::Duration;

use clap::Parser;
use jraft_core::snapshot::SaveSnapshot;
use jraft_core::{ApplyError, Entries, NodeOptions, RaftGroupBuilder, StateMachine};
use jraft_example::counter::Counter;
use jraft_example::server::{self, ServerArgs};
use jraft_tests::world::World;

/// A command in the old format that adds 5: a version byte, then the client ID, the sequence number
/// and the delta as big-endian 64-bit integers.
const ADDITION: [u8; 25] =
    [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 5];

/// Encodes a snapshot in the old format: a version byte, the counter's value, and eight bytes that
/// stand in for the table of clients.
fn encode_old_snapshot(value: i64) -> Vec<u8> {
    [&[1][..], &value.to_be_bytes(), &[0, 0, 0, 0, 0, 0, 0, 3]].concat()
}

/// A state machine that ignores commands, and saves a fixed value in the old snapshot format.
struct OldCounter(i64);

impl StateMachine for OldCounter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(()));
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let state = encode_old_snapshot(self.0);
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("state", &state)?)))
    }
}

/// Returns the builder of a single-node group.
fn builder(world: &World, dir: &Path) -> RaftGroupBuilder {
    let dir = dir.to_str().unwrap();
    // The arguments are the data directory, the group, the node's address and the initial members.
    let args = ServerArgs::parse_from(["counter-server", dir, "counter", "a:1", "a:1"]);
    server::builder(&args, NodeOptions::default(), &world.runtime().build().unwrap())
}

/// Writes data as the old counter did: commits one addition and, if `snapshot_value` is given,
/// saves that value in a snapshot.
async fn write_old_data(world: &World, dir: &Path, snapshot_value: Option<i64>) {
    let service = builder(world, dir).start(OldCounter(snapshot_value.unwrap_or(0))).await.unwrap();
    service.node().wait_for_leader(Duration::from_secs(30)).await.unwrap();
    service.node().propose::<()>(ADDITION.to_vec()).await.unwrap();
    if snapshot_value.is_some() {
        service.node().snapshot().await.unwrap();
    }
    service.shutdown().await;
}

#[test]
fn old_addition_halts_counter() {
    let (world, dir) = (World::with_virtual_time(), tempfile::tempdir().unwrap());
    world.block_on(async {
        let no_snapshot = None;
        write_old_data(&world, dir.path(), no_snapshot).await;
        let service = builder(&world, dir.path()).start_app(Counter::default()).await.unwrap();
        let status = service.node().watch().until(|status| status.halted.is_some()).await.unwrap();
        let reason = status.halted.expect("the state machine must halt").reason.to_string();
        assert!(reason.contains("22 trailing bytes after the value"), "{reason}");
        service.shutdown().await;
    });
}

#[test]
#[ignore = "takes several seconds"]
fn old_snapshot_is_rejected_at_startup() {
    for value in [0, 5, 300, i64::MAX, -1, i64::MIN] {
        let (world, dir) = (World::with_virtual_time(), tempfile::tempdir().unwrap());
        world.block_on(write_old_data(&world, dir.path(), Some(value)));
        let started = world.block_on(builder(&world, dir.path()).start_app(Counter::default()));
        let reason = started.expect_err("the old snapshot must be rejected").to_string();
        assert!(reason.contains("cannot load the snapshot"), "{value}: {reason}");
    }
}
