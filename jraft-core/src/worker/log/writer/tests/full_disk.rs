//! Tests of the operations that can proceed on a full disk.
//!
//! Writes are built with `append_command(slot, index, bytes)` and `meta_command(slot, write_id)`,
//! where `slot` identifies the group. The write ID of an append equals its index. In the fake
//! engine, `capacity` is the number of entries that still fit on the disk, and `compacted` lists
//! the first index of the log after each compaction or reset.

use jraft_spi::LogIndex;

use super::*;

/// Returns a command that discards the whole log, which then continues at `next_index`.
fn reset_command(write_id: u64, next_index: u64) -> Command {
    let write = Write::Log(LogChange::Reset(LogIndex(next_index)));
    Command::Write { slot: 0, writes: vec![(write, WriteId(write_id))] }
}

#[test]
fn compaction_bypasses_writes_waiting_for_space() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    engine.0.lock().capacity = Some(0);
    execute(&mut worker, append_command(0, 7, 1));
    execute(&mut worker, Command::Compact { slot: 0, first_kept: LogIndex(5) });
    assert_eq!(
        (worker.deferred_writes.len(), &*engine.0.lock().compacted),
        (1, &[LogIndex(5)][..])
    );
}

#[test]
fn reset_discards_appends_waiting_for_space() {
    let engine = SlowEngine::default();
    let (mut worker, [inbox, _]) = worker(&engine);
    engine.0.lock().capacity = Some(0);
    execute(&mut worker, append_command(0, 1, 1));
    execute(&mut worker, append_command(0, 2, 1));
    execute(&mut worker, reset_command(3, 100));
    worker.sync();
    assert_eq!(
        (worker.deferred_writes.len(), &*engine.0.lock().compacted),
        (0, &[LogIndex(100)][..])
    );
    // A reset does not discard a metadata save that is waiting for space. The reset is queued
    // behind that save.
    execute(&mut worker, append_command(0, 4, 1));
    execute(&mut worker, meta_command(0, 5));
    execute(&mut worker, reset_command(6, 200));
    assert_eq!(worker.deferred_writes.len(), 2);
    // Before each of the two resets, only the first write that failed was reported as `disk_full`.
    assert_eq!(reported_events(&inbox).disk_full, [WriteId(1), WriteId(4)]);
}
