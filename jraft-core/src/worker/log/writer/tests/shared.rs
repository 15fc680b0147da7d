//! Tests of many groups that store their entries and metadata in one engine.

use super::*;

fn empty_worker(engine: &SlowEngine) -> LogWorker {
    LogWorker::new(Arc::default(), Box::new(engine.clone()), Arc::new(FrozenClock))
}

/// Returns a worker with `count` groups that have the option `sync`, and their inboxes.
fn worker_with_groups(engine: &SlowEngine, count: u64, sync: bool) -> (LogWorker, Vec<Arc<Inbox>>) {
    let mut worker = empty_worker(engine);
    let inboxes = (0..count).map(|slot| {
        worker.open(OpenGroup { sync, ..open_request(&format!("g{slot}")) }).unwrap();
        let inbox = Arc::<Inbox>::default();
        worker.attach(slot, Arc::clone(&inbox));
        inbox
    });
    let inboxes = inboxes.collect();
    (worker, inboxes)
}

#[test]
fn opens_share_one_fsync_and_wait_for_it() {
    let engine = SlowEngine::default();
    let mut worker = empty_worker(&engine);
    let open = |slot| {
        let (reply, result) = oneshot::channel();
        execute(&mut worker, Command::Open(open_request(&format!("g{slot}")), reply));
        result
    };
    let mut results: Vec<_> = (0..1000).map(open).collect();
    worker.end_batch();
    assert!(results.iter_mut().all(|result| matches!(result.try_recv(), Err(TryRecvError::Empty))));
    assert_eq!(engine.complete_syncs(), 1);
    assert!(results.iter_mut().all(|result| matches!(result.try_recv(), Ok(Ok(_)))));
}

#[test]
fn votes_and_entries_of_all_groups_share_one_fsync() {
    let engine = SlowEngine::default();
    let (mut worker, inboxes) = worker_with_groups(&engine, 1000, /* sync */ true);
    for slot in 0..1000 {
        [append_command(slot, 1, 1), meta_command(slot, 2), append_command(slot, 3, 1)]
            .into_iter()
            .for_each(|command| execute(&mut worker, command));
    }
    worker.end_batch();
    assert!(inboxes.iter().all(|inbox| reported_events(inbox).durable.is_empty()));
    assert_eq!((engine.complete_syncs(), worker.handle.fsync_count()), (1, 1));
    assert!(inboxes.iter().all(|inbox| reported_events(inbox).durable == [WriteId(3)]));
}

#[test]
fn closing_groups_share_one_fsync() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker_with_groups(&engine, 1000, /* sync */ true);
    for slot in 0..1000 {
        execute(&mut worker, append_command(slot, 1, 1));
        execute(&mut worker, Command::CloseGroup { slot, closed: oneshot::channel().0 });
    }
    worker.end_batch();
    assert_eq!((engine.sync_count(), worker.groups.len(), worker.slots.len()), (1, 0, 0));
}

#[test]
fn vote_is_fsynced_even_if_sync_is_disabled() {
    let engine = SlowEngine::default();
    let (mut worker, inboxes) = worker_with_groups(&engine, 1, /* sync */ false);
    execute(&mut worker, meta_command(0, 1));
    worker.end_batch();
    write(&mut worker, 0, 2);
    assert_eq!(reported_events(&inboxes[0]).durable, [], "a flush must not overtake the vote");
    engine.complete_syncs();
    write(&mut worker, 0, 3);
    assert_eq!(engine.flushes_and_pending_syncs(), (1, 0));
    assert_eq!(reported_events(&inboxes[0]).durable, [1, 2, 3].map(WriteId));
}

#[test]
fn loss_is_cleared_after_metadata_in_log_order() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker_with_groups(&engine, 1, /* sync */ false);
    let (reply, mut result) = oneshot::channel();
    execute(&mut worker, Command::RecordDataLoss { slot: 0, meta: Box::default(), reply });
    worker.end_batch();
    assert_eq!(engine.0.lock().calls, ["save_meta", "clear_data_loss"]);
    assert!(matches!(result.try_recv(), Err(TryRecvError::Empty)));
    engine.complete_syncs();
    assert!(matches!(result.try_recv(), Ok(Ok(()))));
}

#[test]
fn open_group_cannot_be_opened_or_removed() {
    let engine = SlowEngine::default();
    let (mut worker, inboxes) = worker_with_groups(&engine, 1, /* sync */ true);
    let error = worker.open(open_request("g0")).err().unwrap();
    assert!(error.to_string().starts_with("group g0 is already running"), "{error}");
    let (reply, mut result) = oneshot::channel();
    execute(&mut worker, Command::Remove("g0".parse().unwrap(), reply));
    assert!(matches!(result.try_recv(), Ok(Err(_))) && engine.0.lock().calls.is_empty());
    assert_eq!(reported_events(&inboxes[0]).failures, 0);
}

#[test]
fn coalesces_meta_saves_of_each_group_while_disk_is_stalled() {
    let handle = LogThread::default();
    for write_id in 1..=200 {
        let is_append = write_id == 101;
        submit(
            &handle,
            if is_append { append_command(0, 101, 1) } else { meta_command(0, write_id) },
        );
        submit(&handle, meta_command(1, write_id));
    }
    let queued: Vec<_> = handle.thread.queue.inspect(|commands| {
        let [Command::Write(batch)] = commands else { panic!("the writes must form one batch") };
        batch.writes.iter().map(|queued| (queued.slot, queued.write_id.0)).collect()
    });
    assert_eq!(queued, [(0, 100), (1, 200), (0, 101), (0, 200)]);
}

#[test]
fn corrupt_entry_is_reported_only_to_its_group() {
    let engine = SlowEngine::default();
    let (mut worker, inboxes) = worker_with_groups(&engine, 2, /* sync */ true);
    engine.0.lock().corrupt_entries.push(("g1".parse().unwrap(), LogIndex(7)));
    execute(&mut worker, maintain_command());
    assert!(inboxes[0].is_empty());
    assert!(
        inboxes[1]
            .inspect(|events| matches!(events, [Input::Raft(Event::LogCorrupt(LogIndex(7)))]))
    );
}

/// The budget is 100 MiB, and another 10 MiB for lagging peers.
#[test]
fn reports_share_when_it_changes() {
    let usages = [(1, 900), (4, 100), (4, 101), (4, 102), (50, 111), (50, 99)];
    let shares = reported_shares(&usages, /* max_live_mib */ None);
    assert_eq!(shares, [Some((25, false)), Some((4, true)), None]);
}

#[test]
fn disk_near_its_reserve_limits_even_one_group() {
    let usages = [(1, 40), (1, 41), (4, 41), (4, 111), (4, 39)];
    let shares = reported_shares(&usages, /* max_live_mib */ Some(40));
    assert_eq!(shares, [Some((40, false)), Some((10, false)), Some((10, true)), None]);
}

/// Takes the number of groups and their MiB at each maintenance. Returns the MiB of each share that
/// a group receives, and whether it limits the peers.
fn reported_shares(usages: &[(usize, u64)], max_live_mib: Option<u64>) -> Vec<Option<(u64, bool)>> {
    let engine = SlowEngine::default();
    engine.0.lock().usage.max_live_bytes = max_live_mib.map(|mib| mib << 20);
    let (mut worker, inboxes) = worker_with_groups(&engine, 1, /* sync */ true);
    for &(groups, live_mib) in usages {
        let mut state = engine.0.lock();
        (state.usage.groups, state.usage.live_bytes) = (groups, live_mib << 20);
        drop(state);
        execute(&mut worker, maintain_command());
    }
    let describe = |input: &Input| match raft_event(input) {
        Event::LogShare(share) => share.map(|share| (share.bytes >> 20, share.limits_peers)),
        event => panic!("unexpected event: {event:?}"),
    };
    inboxes[0].inspect(|events| events.iter().map(describe).collect())
}
