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
    write_command(0, vec![(write, WriteId(write_id))])
}

#[test]
fn compaction_bypasses_writes_waiting_for_space() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    engine.0.lock().capacity = Some(0);
    execute(&mut worker, append_command(0, 7, 1));
    execute(&mut worker, Command::Compact { slot: 0, first_kept: LogIndex(5) });
    assert_eq!(
        (deferred_ids(&worker, 0).len(), &*engine.0.lock().compacted),
        (1, &[LogIndex(5)][..])
    );
}

#[test]
fn retries_latest_rejected_compaction_unless_log_was_reset() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    engine.0.lock().rejects_compaction = true;
    for (slot, index) in [(0, 5), (1, 6), (1, 7)] {
        execute(&mut worker, Command::Compact { slot, first_kept: LogIndex(index) });
    }
    execute(&mut worker, maintain_command());
    execute(&mut worker, reset_command(1, 2));
    engine.0.lock().rejects_compaction = false;
    (0..2).for_each(|_| execute(&mut worker, maintain_command()));
    assert_eq!(engine.0.lock().compacted, [LogIndex(2), LogIndex(7)]);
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
        (deferred_ids(&worker, 0).len(), &*engine.0.lock().compacted),
        (0, &[LogIndex(100)][..])
    );
    // A reset does not discard a metadata save that is waiting for space. The reset is queued
    // behind that save.
    execute(&mut worker, append_command(0, 4, 1));
    execute(&mut worker, meta_command(0, 5));
    execute(&mut worker, reset_command(6, 200));
    assert_eq!(deferred_ids(&worker, 0).len(), 2);
    // Before each of the two resets, only the first write that failed was reported as `disk_full`.
    assert_eq!(reported_events(&inbox).disk_full, [WriteId(1), WriteId(4)]);
}

/// Returns a command with two writes: a truncation of the entries from `first` on, with write ID
/// `first`, and an append of the entries `first..=last`, with write ID `last`.
fn truncate_and_append(first: u64, last: u64) -> Command {
    let entry = |index| LogEntry::data(LogId::new(LogIndex(index), Term(1)), vec![1].into());
    let slice = EntrySlice::new(EntryBatch::new((first..=last).map(entry).collect()));
    let writes =
        [LogChange::TruncateSuffix(LogIndex(first - 1)), LogChange::Append(slice)].map(Write::Log);
    write_command(0, writes.into_iter().zip([WriteId(first), WriteId(last)]).collect())
}

#[test]
fn writes_resume_in_order_after_full_disk() {
    let engine = SlowEngine::default();
    let (mut worker, [inbox, _]) = worker_with_sync(&engine, [false, false]);
    engine.0.lock().capacity = Some(5);
    for command in
        [truncate_and_append(1, 3), truncate_and_append(4, 9), truncate_and_append(10, 12)]
    {
        execute(&mut worker, command);
        worker.sync();
    }
    let check = |durable: &[u64], disk_full: &[u64]| {
        let to_ids = |write_ids: &[u64]| write_ids.iter().copied().map(WriteId).collect::<Vec<_>>();
        let expected =
            ReportedEvents { durable: to_ids(durable), failures: 0, disk_full: to_ids(disk_full) };
        assert_eq!(reported_events(&inbox), expected);
    };
    // The disk has space for entries 1 to 5, so writes 3 and 4 are durable, and write 9 (the append
    // of entries 4 to 9) reports a full disk.
    check(&[3, 4], &[9]);
    engine.0.lock().capacity = Some(1);
    execute(&mut worker, maintain_command());
    worker.sync();
    check(&[3, 4], &[9, 9]);
    assert_eq!(engine.0.lock().written, 6, "no entry must be written twice");
    engine.0.lock().capacity = None;
    execute(&mut worker, maintain_command());
    worker.sync();
    check(&[3, 4, 12], &[9, 9]);
    assert_eq!(engine.0.lock().written, 12);
    write(&mut worker, 0, 13);
    check(&[3, 4, 12, 13], &[9, 9]);
}

#[test]
fn full_disk_does_not_block_shutdown() {
    let engine = SlowEngine::default();
    let (mut worker, [inbox, _]) = worker(&engine);
    engine.0.lock().capacity = Some(0);
    write(&mut worker, 0, 1);
    assert_eq!(reported_events(&inbox).disk_full, [WriteId(1)]);
    let (closed, mut done) = oneshot::channel();
    execute(&mut worker, Command::CloseGroup { slot: 0, closed });
    worker.end_batch();
    assert!(done.try_recv().is_ok() && worker.waiting_for_space.is_empty());
    run_to_completion(worker);
    assert!(engine.0.lock().closed);
}

#[test]
fn coalesces_meta_saves_while_disk_is_full() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    engine.0.lock().capacity = Some(0);
    write(&mut worker, 0, 1);
    for write_id in 2..=100 {
        execute(&mut worker, meta_command(0, write_id));
        execute(&mut worker, meta_command(1, write_id));
    }
    assert_eq!([deferred_ids(&worker, 0), deferred_ids(&worker, 1)], [vec![1, 100], vec![100]]);
}

#[test]
fn notifies_each_waiting_group_and_retries_one_write() {
    let engine = SlowEngine::default();
    let (mut worker, inboxes) = worker_with_sync(&engine, [false, false]);
    engine.0.lock().capacity = Some(0);
    [(0, 1), (1, 1), (1, 2)].into_iter().for_each(|(slot, index)| write(&mut worker, slot, index));
    let events = || inboxes.each_ref().map(|inbox| reported_events(inbox));
    assert_eq!(events().map(|events| events.disk_full), [[WriteId(1)], [WriteId(1)]]);
    execute(&mut worker, maintain_command());
    assert_eq!(engine.0.lock().append_calls, 2, "only the first waiting write must be attempted");
    engine.0.lock().capacity = None;
    execute(&mut worker, maintain_command());
    worker.end_batch();
    assert_eq!(events().map(|events| events.durable), [[WriteId(1)], [WriteId(2)]]);
}

#[test]
fn removal_does_not_acknowledge_writes_that_it_overtakes() {
    let engine = SlowEngine::default();
    let (mut worker, [removed, other]) = worker(&engine);
    engine.0.lock().capacity = Some(0);
    write(&mut worker, 0, 1);
    write(&mut worker, 1, 1);
    execute(&mut worker, Command::CloseGroup { slot: 0, closed: oneshot::channel().0 });
    worker.end_batch();
    let (reply, mut result) = oneshot::channel();
    execute(&mut worker, Command::Remove("g0".parse().unwrap(), reply));
    worker.end_batch();
    engine.complete_syncs();
    assert!(matches!(result.try_recv(), Ok(Ok(()))), "a full disk must not delay the removal");
    engine.0.lock().capacity = None;
    execute(&mut worker, maintain_command());
    worker.end_batch();
    engine.complete_syncs();
    assert_eq!(reported_events(&removed).durable, []);
    assert_eq!((reported_events(&other).durable, engine.0.lock().written), (vec![WriteId(1)], 1));
}

#[test]
fn rejected_sync_is_repeated_by_maintenance() {
    let engine = SlowEngine::default();
    let (mut worker, inboxes) = worker_with_sync(&engine, [false, false]);
    let events = || inboxes.each_ref().map(|inbox| reported_events(inbox));
    engine.0.lock().rejects_sync = true;
    write(&mut worker, 0, 1);
    execute(&mut worker, meta_command(1, 7));
    worker.end_batch();
    assert_eq!(
        events().map(|events| events.disk_full.last().copied()),
        [1, 7].map(WriteId).map(Some)
    );
    assert_eq!(events().map(|events| (events.durable.len(), events.failures)), [(0, 0); 2]);

    engine.0.lock().rejects_sync = false;
    execute(&mut worker, maintain_command());
    worker.end_batch();
    assert_eq!(engine.complete_syncs(), 1, "the metadata still requires an fsync");
    assert_eq!(events().map(|events| events.durable), [[WriteId(1)], [WriteId(7)]]);
    write(&mut worker, 0, 2);
    assert_eq!(engine.flushes_and_pending_syncs(), (1, 0));
}

#[test]
fn only_durable_group_opens_while_syncs_are_rejected() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    engine.0.lock().rejects_sync = true;
    engine.0.lock().durable_groups.push("stored".parse().unwrap());
    let [mut stored, mut new] = ["stored", "new"].map(|group| {
        let (reply, result) = oneshot::channel();
        execute(&mut worker, Command::Open(open_request(group), reply));
        result
    });
    worker.end_batch();
    assert!(matches!(stored.try_recv(), Ok(Ok(_))));
    assert!(matches!(new.try_recv(), Err(TryRecvError::Empty)));

    engine.0.lock().rejects_sync = false;
    worker.end_batch();
    engine.complete_syncs();
    assert!(matches!(new.try_recv(), Ok(Ok(_))));
}
