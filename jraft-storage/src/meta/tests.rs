//! Tests for `raft_meta`: compatibility with SOFAJRaft, crashes, I/O errors and malformed files.

use std::sync::atomic::Ordering;
use std::sync::mpsc;

use jraft_spi::storage::{ForcedConfiguration, LogDivergence};
use jraft_spi::{ClusterId, pb};
use prost::Message;

use super::*;
use crate::sim_disk::{HookAction, HookPhase};
use crate::testing::{Crash, Op, SimDisk, new_disk};

fn meta(term: u64, vote: &str) -> RaftMeta {
    let voted_for = (!vote.is_empty()).then(|| vote.parse().unwrap());
    RaftMeta::new(Term(term), voted_for)
}

/// Formats the vote including its priority, which `PeerId` equality ignores.
fn term_and_vote(meta: &RaftMeta) -> (u64, String) {
    (meta.term.0, meta.voted_for.as_ref().map_or_else(String::new, ToString::to_string))
}

fn storage(disk: &SimDisk) -> FileMetaStorage {
    FileMetaStorage::new(Arc::new(disk.clone()), "/data/raft_meta")
}

fn save(storage: &mut FileMetaStorage, meta: &RaftMeta) -> Result<(), StorageError> {
    let (sender, receiver) = mpsc::channel();
    storage.save(meta, SyncCallback::new(move |result| sender.send(result).unwrap()));
    receiver.recv().unwrap()
}

/// Returns files written by SOFAJRaft, each with the metadata that it contains.
fn vectors() -> [(&'static [u8], RaftMeta); 7] {
    macro_rules! file {
        ($name:literal) => {
            include_bytes!(concat!("../../tests/vectors/", $name, ".bin")).as_slice()
        };
    }
    [
        (file!("raft_meta.term1_nobody"), meta(1, "")),
        (file!("raft_meta.term5_8081"), meta(5, "127.0.0.1:8081")),
        (file!("raft_meta.term6_idx"), meta(6, "127.0.0.1:8081:3")),
        (file!("raft_meta.term7_idx_priority_ipv6"), meta(7, "[::1]:8081:2:50")),
        (file!("raft_meta.term128_priority"), meta(128, "127.0.0.1:8081::100")),
        (file!("raft_meta.term_max"), meta(i64::MAX as u64, "host.example:65535")),
        (file!("log_checksum.raft_meta"), meta(1, "127.0.0.1:18191")),
    ]
}

// SOFAJRaft: ProtobufFileTest.testSaveLoad
#[test]
fn matches_sofajraft_bytes_except_for_checksum() {
    let message = |bytes: &[u8]| proto_file::decode(MESSAGE_NAME, bytes).unwrap().to_vec();
    for (bytes, expected) in vectors() {
        // The checksum field has a 2-byte key and a 4-byte value.
        assert_eq!(message(&encode(&expected)).split_last_chunk::<6>().unwrap().0, message(bytes));
        if expected.term > Term::MAX {
            assert_eq!(decode(bytes), Err(DecodeMetaError::TermTooLarge(expected.term)));
            continue;
        }
        assert_eq!(term_and_vote(&decode(bytes).unwrap()), term_and_vote(&expected));
        let disk = new_disk();
        let mut storage = storage(&disk);
        assert_eq!(storage.load().unwrap(), None);
        save(&mut storage, &expected).unwrap();
        assert_eq!(disk.bytes(&storage.path), encode(&expected));
    }
}

// SOFAJRaft: LocalRaftMetaStorageTest.testGetAndSetReload
#[test]
fn saved_metadata_survives_crash() {
    let mut disk = new_disk();
    for (term, vote) in [(99, ""), (99, "a:1"), (100, "b:2:0:7"), (101, "")] {
        save(&mut storage(&disk), &meta(term, vote)).unwrap();
        disk = disk.crash(Crash::LoseUnsynced);
        let loaded_meta = storage(&disk).load().unwrap().unwrap();
        assert_eq!(term_and_vote(&loaded_meta), term_and_vote(&meta(term, vote)));
    }
}

#[test]
fn save_is_atomic_under_crashes() {
    for (op_index, seed) in (0..12).flat_map(|op_index| (0..16).map(move |seed| (op_index, seed))) {
        let disk = new_disk();
        save(&mut storage(&disk), &meta(4, "a:1")).unwrap();
        // Operation number `op_index` of the next save fails, as do all later operations.
        disk.fail_after(op_index, |_| true);
        let is_saved = save(&mut storage(&disk), &meta(5, "b:1")).is_ok();
        let disk = disk.crash(if seed == 0 { Crash::Kill } else { Crash::Tear(seed) });
        let loaded_meta = storage(&disk).load().unwrap().unwrap();
        assert!(
            loaded_meta == meta(5, "b:1") || (loaded_meta == meta(4, "a:1") && !is_saved),
            "{op_index} {loaded_meta:?}"
        );
        let reloaded_meta = storage(&disk.crash(Crash::LoseUnsynced)).load().unwrap().unwrap();
        assert_eq!(reloaded_meta, loaded_meta, "loaded metadata must be durable");
    }
}

#[test]
fn failed_save_can_be_retried() {
    // A save has five operations: create, write, fsync, rename and directory fsync.
    for op_index in 0..5 {
        let disk = new_disk();
        let mut storage = storage(&disk);
        save(&mut storage, &meta(1, "a:1")).unwrap();
        let count = std::sync::atomic::AtomicUsize::new(0);
        disk.set_hook(Some(Arc::new(move |_: &Op, phase| {
            let should_fail =
                phase == HookPhase::Before && count.fetch_add(1, Ordering::Relaxed) == op_index;
            if should_fail {
                HookAction::Fail(std::io::ErrorKind::Other)
            } else {
                HookAction::Proceed
            }
        })));
        let error = save(&mut storage, &meta(2, "a:1")).unwrap_err();
        assert!(error.is_full() && error.to_string().contains("/data/raft_meta"), "{error}");
        save(&mut storage, &meta(3, "b:1")).unwrap();
        let disk = disk.crash(Crash::LoseUnsynced);
        assert_eq!(self::storage(&disk).load().unwrap(), Some(meta(3, "b:1")));
    }
}

#[test]
fn save_and_load_replace_file_through_fsync_and_rename() {
    let disk = new_disk();
    let mut storage = storage(&disk);
    save(&mut storage, &meta(1, "a:1")).unwrap();
    let (tmp, path) = (PathBuf::from("/data/raft_meta/raft_meta.tmp"), storage.path.clone());
    let length = disk.bytes(&path).len();
    let expected = [
        Op::Create(tmp.clone()),
        Op::Write(tmp.clone(), 0, length),
        Op::Sync(tmp.clone()),
        Op::Rename(tmp, path),
        Op::SyncDir("/data/raft_meta".into()),
    ];
    assert_eq!(disk.ops(), expected);
    // Loading writes the file again in the same way, so that the loaded metadata is durable.
    storage.load().unwrap();
    let rewritten = disk.ops().split_off(expected.len());
    assert_eq!(rewritten[rewritten.len() - expected.len()..], expected);
}

#[test]
fn ignores_leftover_temporary_file() {
    let disk = new_disk();
    let leftover = disk.create("/data/raft_meta/raft_meta.tmp".as_ref()).unwrap();
    leftover.write_at(0, b"half a file").unwrap();
    assert_eq!(storage(&disk).load().unwrap(), None);
    save(&mut storage(&disk), &meta(3, "")).unwrap();
    assert_eq!(storage(&disk).load().unwrap(), Some(meta(3, "")));
}

#[test]
fn rejects_truncated_file_and_trailing_bytes() {
    for (bytes, _) in vectors() {
        for len in 0..bytes.len() {
            decode(&bytes[..len]).unwrap_err();
        }
        decode(&[bytes, &[0]].concat()).unwrap_err();
    }
}

/// SOFAJRaft's format has no checksum, so a bit flip can change the term or vote. No flip may cause
/// a panic, and a flip in the framing must be rejected.
#[test]
fn bit_flip_without_checksum_is_rejected_or_well_formed() {
    for (bytes, _) in vectors() {
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            if let Ok(loaded_meta) = decode(&flipped) {
                // Bytes 0 to 26 are the two lengths, the message name and the first field tag.
                assert!(bit / 8 > 26, "a flip of framing bit {bit} must be rejected");
                assert_eq!(decode(&encode(&loaded_meta)), Ok(loaded_meta));
            }
        }
    }
}

#[test]
fn rejects_malformed_metadata() {
    let frame = |name: &str, message: &[u8]| {
        let length = |n: usize| (n as u32).to_be_bytes();
        let parts = [&length(name.len()), name.as_bytes(), &length(message.len()), message];
        parts.concat()
    };
    let assert_rejected = |bytes: &[u8], expected: &str| {
        let text = decode(bytes).unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    };
    // In protobuf, `8, 1` sets the term to 1, and `18, n` starts a vote of `n` bytes.
    assert_rejected(&frame("jraft.Other", &[8, 1]), "jraft.Other");
    assert_rejected(&frame(MESSAGE_NAME, &[8, 1]), "missing term or vote");
    assert_rejected(&frame(MESSAGE_NAME, &[8, 1, 18, 1, b'x']), "invalid vote");
    assert_rejected(&frame(MESSAGE_NAME, &[8, 1, 18, 200]), "");
    assert_rejected(
        &[&[0x7f, 0xff, 0xff, 0xff], MESSAGE_NAME.as_bytes()].concat(),
        "truncated name",
    );
    assert_rejected(&[0xff; 40], "length -1");
    assert_rejected(&[], "truncated name");
    let message =
        pb::StablePbMeta { term: Some(-1), votedfor: Some("a:1".into()), ..Default::default() };
    let message = message.encode_to_vec();
    assert_rejected(&frame(MESSAGE_NAME, &message), "negative");
}

#[test]
fn rejects_term_above_maximum_on_save_and_load() {
    let (max_term, too_high_term) = (Term::MAX.0, Term::MAX.0 + 1);
    let disk = new_disk();
    save(&mut storage(&disk), &meta(max_term, "a:1")).unwrap();
    assert_eq!(storage(&disk).load().unwrap(), Some(meta(max_term, "a:1")));
    save(&mut storage(&disk), &meta(too_high_term, "a:1")).unwrap_err();
    assert_eq!(storage(&disk).load().unwrap(), Some(meta(max_term, "a:1")));
    for term in [too_high_term, i64::MAX as u64] {
        let file = disk.create(&storage(&disk).path).unwrap();
        file.write_at(0, &encode(&meta(term, "a:1"))).unwrap();
        let error = storage(&disk).load().unwrap_err().to_string();
        assert!(error.contains("exceeds the maximum term 4611686018427387904"), "{error}");
    }
}

#[test]
fn rejects_oversized_file_or_directory_in_its_place() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(crate::RealDisk::new());
    let path = dir.path().join("raft_meta");
    std::fs::write(&path, vec![0; 1 << 20]).unwrap();
    let error = FileMetaStorage::new(Arc::clone(&disk), dir.path()).load().unwrap_err();
    assert!(error.to_string().contains("is too large"), "{error}");
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    FileMetaStorage::new(disk, dir.path()).load().unwrap_err();
}

#[test]
fn fields_unknown_to_sofajraft_round_trip() {
    let forced_conf = ForcedConfiguration {
        members: "a:1::50,b:1/learner".parse().unwrap(),
        up_to_term: Term(7),
    };
    let cluster_id = ClusterId { current: u64::MAX, parent: 1, ..ClusterId::UNKNOWN };
    let leader = "b:1".parse().unwrap();
    let divergence = Some(LogDivergence { leader, index: 9.into() });
    for (forced_conf, divergence) in [(None, divergence), (Some(forced_conf), None)] {
        let mut expected = meta(3, "a:1");
        expected.cluster_id = cluster_id;
        expected.forced_conf = forced_conf;
        expected.incarnation = 7;
        expected.divergence = divergence;
        assert_eq!(decode(&encode(&expected)), Ok(expected));
    }
}

#[test]
fn bit_flip_never_changes_saved_metadata() {
    for current in [0, 300] {
        let mut expected = meta(300, "a:1");
        expected.cluster_id = ClusterId::new(current);
        let bytes = encode(&expected);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped).ok().is_none_or(|loaded| loaded == expected), "{bit}");
        }
    }
}

#[test]
fn save_replaces_corrupt_file() {
    let disk = new_disk();
    let mut storage = storage(&disk);
    save(&mut storage, &meta(1, "a:1")).unwrap();
    disk.truncate(&storage.path, 9);
    assert!(matches!(storage.load(), Err(StorageError::Corrupt { .. })));
    save(&mut storage, &meta(2, "")).unwrap();
    assert_eq!(storage.load().unwrap(), Some(meta(2, "")));
}
