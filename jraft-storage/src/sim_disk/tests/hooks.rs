//! Tests for fault injection.

use super::*;

/// Installs a hook that returns `action` for the operations that match `filter`.
fn inject(disk: &SimDisk, filter: fn(&Op, HookPhase) -> bool, action: HookAction) {
    disk.set_hook(Some(Arc::new(
        move |op, phase| {
            if filter(op, phase) { action } else { HookAction::Proceed }
        },
    )));
}

#[test]
fn hook_runs_before_and_after_each_operation() {
    let disk = SimDisk::new(1);
    // Start recording the operations that `ops` returns.
    disk.start_recording();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let (hook_calls, hook_disk) = (Arc::clone(&calls), disk.clone());
    disk.set_hook(Some(Arc::new(move |op, phase| {
        hook_calls.lock().push((op.clone(), phase, hook_disk.last_op_number()));
        HookAction::Proceed
    })));
    create_durable_file(&disk, "f", b"one").set_len(9).unwrap();
    disk.rename(&path("f"), &path("g")).unwrap();
    disk.remove(&path("g")).unwrap();
    disk.set_hook(None);
    let (file, dir) = (path("f"), PathBuf::from("/d"));
    let expected = [
        Op::Create(file.clone()),
        Op::Write(file.clone(), /* offset */ 0, /* len */ 3),
        Op::Sync(file.clone()),
        Op::SyncDir(dir),
        Op::SetLen(file.clone(), 9),
        Op::Rename(file, path("g")),
        Op::Remove(path("g")),
    ];
    assert_eq!(disk.ops(), expected);
    let calls = calls.lock();
    for (i, (op_number, op)) in (0..).step_by(2).zip((1..).zip(expected)) {
        assert_eq!(calls[i], (op.clone(), HookPhase::Before, op_number - 1));
        assert_eq!(calls[i + 1], (op, HookPhase::After, op_number));
    }
    assert_eq!(calls.len(), 14);
}

#[test]
fn hook_can_crash_during_fsync() {
    for phase in [HookPhase::Before, HookPhase::After] {
        let disk = SimDisk::new(1);
        let file_handle = create_durable_file(&disk, "f", b"one");
        file_handle.write_at(0, b"two").unwrap();
        let hook_disk = disk.clone();
        disk.set_hook(Some(Arc::new(move |op, current_phase| {
            if matches!(op, Op::Sync(_)) && current_phase == phase {
                hook_disk.crash(Crash::LoseUnsynced);
            }
            HookAction::Proceed
        })));
        // After a crash, operations on the old handles fail with "the process is dead".
        assert!(file_handle.sync_data().unwrap_err().to_string().contains("dead"));
        assert_eq!(
            disk.rejected_ops_after_crash(),
            0,
            "an fsync that started before the crash must not be counted"
        );
        file_handle.write_at(0, b"six").unwrap_err();
        assert_eq!(disk.rejected_ops_after_crash(), 1);
        disk.set_hook(None);
        let expected = if phase == HookPhase::Before { b"one" } else { b"two" };
        // `current_handle` returns the disk as a process started after the crash would see it.
        assert_eq!(disk.current_handle().bytes(&path("f")), expected);
        disk.current_handle().open(&path("f")).unwrap().sync_data().unwrap();
    }
}

#[test]
fn kill_action_takes_effect_immediately() {
    for phase in [HookPhase::Before, HookPhase::After] {
        let disk = SimDisk::new(1);
        let file_handle = create_durable_file(&disk, "f", b"one");
        let is_write = match phase {
            HookPhase::Before => {
                |op: &Op, phase| matches!(op, Op::Write(..)) && phase == HookPhase::Before
            }
            HookPhase::After => {
                |op: &Op, phase| matches!(op, Op::Write(..)) && phase == HookPhase::After
            }
        };
        inject(&disk, is_write, HookAction::Kill);
        assert!(file_handle.write_at(0, b"two").unwrap_err().to_string().contains("dead"));
        assert!(disk.exists(&path("f")).is_err());
        let expected = if phase == HookPhase::Before { b"one" } else { b"two" };
        assert_eq!(disk.bytes(&path("f")), expected);
        assert_eq!(disk.crash(Crash::LoseUnsynced).bytes(&path("f")), b"one");
    }
}

#[test]
fn fail_action_applies_before_or_after_operation() {
    let disk = SimDisk::new(1);
    let file_handle = create_durable_file(&disk, "f", b"one");
    inject(
        &disk,
        |_, phase| phase == HookPhase::Before,
        HookAction::Fail(io::ErrorKind::PermissionDenied),
    );
    let last_op_number = disk.last_op_number();
    let error = file_handle.write_at(0, b"two").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
    assert_eq!((read(&*file_handle), disk.last_op_number()), (b"one".to_vec(), last_op_number));
    inject(&disk, |_, phase| phase == HookPhase::After, HookAction::Fail(io::ErrorKind::Other));
    file_handle.write_at(0, b"two").unwrap_err();
    file_handle.sync_data().unwrap_err();
    // Both operations took effect despite their errors. `u64::MAX` means that nothing is unsynced.
    assert_eq!((read(&*file_handle), oldest_unsynced_op(&disk)), (b"two".to_vec(), u64::MAX));
    disk.set_hook(None);
    file_handle.write_at(0, b"six").unwrap();
}

#[test]
fn failed_fsync_drops_dirty_pages() {
    let disk = SimDisk::new(1);
    let file_handle = create_durable_file(&disk, "f", b"one");
    file_handle.write_at(0, b"two").unwrap();
    inject(
        &disk,
        |_, phase| phase == HookPhase::Before,
        HookAction::FailAndDropPages(io::ErrorKind::Other),
    );
    file_handle.set_len(1).unwrap_err();
    file_handle.sync_data().unwrap_err();
    disk.set_hook(None);
    // This fsync succeeds but persists nothing, because the failed one marked the pages clean.
    file_handle.sync_data().unwrap();
    assert_eq!(
        (read(&*file_handle), durable_content(&disk, "f").unwrap()),
        (b"two".to_vec(), b"one".to_vec())
    );
}

#[test]
fn full_disk_causes_short_write() {
    let disk = SimDisk::new(1);
    let file_handle = create_durable_file(&disk, "f", b"one");
    create_durable_file(&disk, "g", b"12345");
    disk.set_capacity(Some(10));
    let error = file_handle.write_at(1, b"abcdefgh").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(read(&*file_handle), b"oabcd");
    file_handle.write_at(0, b"again").unwrap();
    let op_number = disk.last_op_number();
    assert_eq!(file_handle.write_at(6, b"x").unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(file_handle.set_len(6).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!((read(&*file_handle), disk.last_op_number()), (b"again".to_vec(), op_number + 2));
    disk.remove(&path("g")).unwrap();
    // The space of a removed file is freed only when its directory is synced.
    file_handle.set_len(6).unwrap_err();
    disk.sync_dir(Path::new("/d")).unwrap();
    file_handle.set_len(10).unwrap();
    file_handle.set_len(11).unwrap_err();
    disk.set_capacity(None);
    file_handle.set_len(11).unwrap();
    inject(&disk, |_, phase| phase == HookPhase::Before, HookAction::ShortWrite(2));
    let error = file_handle.write_at(0, b"XYZ").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(read(&*file_handle), b"XYain\0\0\0\0\0\0");
}

#[test]
fn fails_nth_matching_operation_and_all_later_ones() {
    let disk = SimDisk::new(1);
    let file_handle = create_durable_file(&disk, "f", b"one");
    // Let one more fsync succeed. The next fsync fails, and so does every operation after it.
    disk.fail_after(1, |op| matches!(op, Op::Sync(_)));
    file_handle.sync_data().unwrap();
    file_handle.write_at(0, b"two").unwrap();
    file_handle.sync_data().unwrap_err();
    file_handle.write_at(0, b"six").unwrap_err();
    let disk = disk.crash(Crash::Kill);
    disk.open(&path("f")).unwrap().sync_data().unwrap();
    assert_eq!(durable_content(&disk, "f").unwrap(), b"two");
}

#[test]
fn injects_read_fault() {
    let disk = SimDisk::new(1);
    let file_handle = create_durable_file(&disk, "f", b"one");
    disk.set_read_fault(Some(Arc::new(|file, offset, len| {
        let should_fail = file.ends_with("f") && (offset..offset + len as u64).contains(&2);
        should_fail.then_some(io::ErrorKind::InvalidData)
    })));
    let mut bytes = [0; 2];
    assert_eq!(file_handle.read_at(0, &mut bytes).unwrap(), 2);
    assert_eq!(file_handle.read_at(1, &mut bytes).unwrap_err().kind(), io::ErrorKind::InvalidData);
    disk.set_read_fault(None);
    assert_eq!(file_handle.read_at(1, &mut bytes).unwrap(), 2);
}
