//! Tests for the simulated disk.

mod at_rest;
mod crashes;
mod dirs;
mod hooks;
mod unsynced;

use super::*;
use crate::disk::{Disk, DiskFile};

fn path(name: &str) -> PathBuf {
    Path::new("/d").join(name)
}

/// Creates a file whose content and name are durable.
fn create_durable_file(disk: &SimDisk, name: &str, bytes: &[u8]) -> Arc<dyn DiskFile> {
    let file = disk.create(&path(name)).unwrap();
    file.write_at(0, bytes).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir(Path::new("/d")).unwrap();
    file
}

fn read(file: &dyn DiskFile) -> Vec<u8> {
    let mut bytes = vec![0; file.size().unwrap() as usize];
    assert_eq!(file.read_at(0, &mut bytes).unwrap(), bytes.len());
    bytes
}

/// Returns the content that a file would have after a power loss.
fn durable_content(disk: &SimDisk, name: &str) -> Option<Vec<u8>> {
    let disk = disk.fork().crash(Crash::LoseUnsynced);
    disk.exists(&path(name)).unwrap().then(|| disk.bytes(&path(name)))
}

/// Operations on the disk are numbered in sequence. Returns the number of the oldest one under `/d`
/// that a power loss could undo, or `u64::MAX` if all are durable.
fn oldest_unsynced_op(disk: &SimDisk) -> u64 {
    disk.oldest_unsynced_op_under(Path::new("/d"))
}

#[test]
fn pages_behave_like_byte_vector() {
    use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
    let mut random = rand_xoshiro::Xoshiro256PlusPlus::seed_from_u64(1);
    for _ in 0..200 {
        let (mut pages, mut bytes) = (pages::Pages::default(), Vec::new());
        for _ in 0..30 {
            let offset = (random.next_u64() % 20_000) as usize;
            let end = offset + (random.next_u64() % 9_000) as usize;
            let (old_pages, old_bytes) = (pages.clone(), bytes.clone());
            match random.next_u64() % 4 {
                0 => {
                    pages.set_len(offset as u64);
                    bytes.resize(offset, 0);
                }
                1 => {
                    pages.zero(offset as u64, end as u64);
                    bytes.resize(bytes.len().max(end), 0);
                    bytes[offset..end].fill(0);
                }
                _ => {
                    let new_bytes: Vec<u8> = (offset..end).map(|byte| byte as u8 | 1).collect();
                    pages.write(offset as u64, &new_bytes);
                    bytes.resize(bytes.len().max(end), 0);
                    bytes[offset..end].copy_from_slice(&new_bytes);
                }
            }
            assert_eq!(pages.to_vec(), bytes);
            assert_eq!(old_pages.to_vec(), old_bytes, "a write must not change a clone");
            let mut buf = vec![7; end - offset];
            let len = pages.read(offset as u64, &mut buf);
            assert_eq!(buf[..len], bytes[offset.min(bytes.len())..end.min(bytes.len())]);
            let part = |bytes: &[u8]| bytes[offset.min(bytes.len())..end.min(bytes.len())].to_vec();
            let is_range_equal = part(&bytes) == part(&old_bytes);
            assert_eq!(pages.is_range_equal(&old_pages, offset as u64, end as u64), is_range_equal);
        }
    }
}

#[test]
fn unique_ids_depend_on_seed() {
    let generate = |disk: &SimDisk| (0..9).map(|_| disk.unique_id()).collect::<Vec<_>>();
    let first = generate(&SimDisk::new(1));
    assert_eq!(first, generate(&SimDisk::new(1)));
    let second = generate(&SimDisk::new(2));
    assert!(first.iter().all(|number| !second.contains(number) && first[0] != second[0]));
}

#[test]
fn fork_is_independent() {
    let disk = SimDisk::new(1);
    let handle = create_durable_file(&disk, "f", b"one");
    disk.set_hook(Some(Arc::new(|_, _| HookAction::Fail(io::ErrorKind::Other))));
    let copy = disk.fork();
    disk.set_hook(None);
    let copy_handle = copy.open(&path("f")).unwrap();
    copy_handle.write_at(0, b"two").unwrap();
    assert_eq!((read(&*handle), read(&*copy_handle)), (b"one".to_vec(), b"two".to_vec()));
    assert_eq!(
        (oldest_unsynced_op(&disk), oldest_unsynced_op(&copy)),
        (u64::MAX, disk.last_op_number() + 1)
    );
    copy.crash(Crash::LoseUnsynced);
    assert!(copy_handle.size().is_err());
    assert_eq!(read(&*handle), b"one");
}

#[test]
fn removed_file_is_freed_once_closed_and_durably_unlinked() {
    let disk = SimDisk::new(1);
    let file_count = |disk: &SimDisk| disk.state.lock().image.files.len();
    let handle = create_durable_file(&disk, "f", b"one");
    disk.remove(&path("f")).unwrap();
    assert_eq!(read(&*handle), b"one");
    assert_eq!(
        durable_content(&disk, "f").unwrap(),
        b"one",
        "the file must survive until its removal is durable"
    );
    disk.sync_dir(Path::new("/d")).unwrap();
    handle.write_at(3, b" more").unwrap();
    assert_eq!(read(&*handle), b"one more");
    assert_eq!(
        oldest_unsynced_op(&disk),
        u64::MAX,
        "writes to a durably unlinked file must not count as unsynced"
    );
    assert_eq!(file_count(&disk), 1);
    drop(handle);
    assert_eq!(file_count(&disk), 0);
    for _ in 0..20 {
        // Replace a file atomically, as a node does when it saves its term and vote.
        drop(create_durable_file(&disk, "tmp", b"x"));
        disk.rename(&path("tmp"), &path("x")).unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
    }
    assert_eq!(file_count(&disk), 1);
}

#[test]
fn rejects_cross_directory_rename_and_lists_directories() {
    let disk = SimDisk::new(1);
    disk.create_dir_all(&path("sub")).unwrap();
    create_durable_file(&disk, "f", b"one");
    let error = disk.rename(&path("f"), &path("sub/f")).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::CrossesDevices);
    assert_eq!(disk.list(Path::new("/d")).unwrap(), ["f", "sub"]);
    assert_eq!(disk.list(&path("sub")).unwrap(), [""; 0]);
    assert_eq!(disk.list(&path("none")).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert!(disk.exists(Path::new("/")).unwrap() && !disk.exists(&path("none")).unwrap());
    for error in [disk.open(&path("g")).err(), disk.remove(&path("g")).err()] {
        assert_eq!(error.unwrap().kind(), io::ErrorKind::NotFound);
    }
}
