//! Tests that the corruption methods of `SimDisk` change both the cached and the durable content.

use super::*;

/// Applies `corrupt` to a disk with two files, and returns the resulting content of the file `f`.
///
/// `f` has 1300 bytes, and its three 512-byte sectors are filled with 1, 2 and 3. `g` has 600
/// bytes, all 9.
fn corrupted_content(corrupt: impl FnOnce(&SimDisk)) -> Vec<u8> {
    let disk = SimDisk::new(1);
    let bytes: Vec<u8> = (0..1300_u32).map(|i| (i / 512) as u8 + 1).collect();
    create_durable_file(&disk, "f", &bytes);
    create_durable_file(&disk, "g", &[9; 600]);
    corrupt(&disk);
    let content = disk.bytes(&path("f"));
    assert_eq!(durable_content(&disk, "f").unwrap(), content);
    assert_eq!(oldest_unsynced_op(&disk), u64::MAX, "no operation must remain unsynced");
    content
}

#[test]
fn corrupts_bits_and_sectors() {
    let content =
        corrupted_content(|disk| disk.flip_bit(&path("f"), /* byte */ 700, /* bit */ 7));
    assert_eq!((content[699], content[700], content[701]), (2, 0x82, 2));
    let content = corrupted_content(|disk| disk.zero_sector(&path("f"), 1));
    assert_eq!((content[511], content[512], content[1023], content[1024]), (1, 0, 0, 3));
    let content = corrupted_content(|disk| disk.zero_sector(&path("f"), 2));
    assert_eq!((content[1023], content[1024], content[1299], content.len()), (2, 0, 0, 1300));
    // The arguments are the source and the destination, each a file and a sector number.
    let content = corrupted_content(|disk| disk.copy_sector((&path("f"), 2), (&path("f"), 0)));
    assert_eq!((content[0], content[275], content[276]), (3, 3, 1));
    let content = corrupted_content(|disk| disk.copy_sector((&path("g"), 0), (&path("f"), 2)));
    assert_eq!((content[1023], content[1024], content[1299], content.len()), (2, 9, 9, 1300));
}

#[test]
fn truncates_extends_removes_and_replaces_files() {
    assert_eq!(corrupted_content(|disk| disk.truncate(&path("f"), 5)), [1; 5]);
    let content = corrupted_content(|disk| disk.extend_zeros(&path("f"), 2));
    assert_eq!((content[1299], &content[1300..]), (3, &[0, 0][..]));
    assert_eq!(corrupted_content(|disk| disk.put_file(&path("f"), b"old")), b"old");
    let disk = SimDisk::new(1);
    disk.create(&path("g")).unwrap();
    create_durable_file(&disk, "f", b"one");
    disk.put_file(&path("strange"), b"?");
    assert_eq!(durable_content(&disk, "strange").unwrap(), b"?");
    assert_eq!(disk.files(), [(path("f"), 3), (path("g"), 0), (path("strange"), 1)]);
    disk.create(&path("h")).unwrap();
    disk.remove_file(&path("h"));
    // `Crash::Tear` is a power loss that keeps a random subset of the unsynced changes.
    let reappears = |seed| disk.fork().crash(Crash::Tear(seed)).exists(&path("h")).unwrap();
    assert!(!(0..20).any(reappears));
    disk.remove_file(&path("f"));
    assert_eq!((durable_content(&disk, "f"), disk.files().len()), (None, 2));
}

#[test]
fn corrupting_file_makes_its_unsynced_writes_durable() {
    let disk = SimDisk::new(1);
    let handle = create_durable_file(&disk, "f", b"one");
    handle.write_at(0, b"two").unwrap();
    disk.flip_bit(&path("f"), 0, 0);
    // Flipping bit 0 turns "two" into "uwo". `u64::MAX` means that nothing is unsynced.
    assert_eq!(
        (durable_content(&disk, "f").unwrap(), oldest_unsynced_op(&disk)),
        (b"uwo".to_vec(), u64::MAX)
    );
}
