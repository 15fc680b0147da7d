//! A damaged archive never restores a wrong state, and the error names the damage.

use std::sync::atomic::Ordering;

use jraft_archive::{Goal, Subject};
use jraft_tests::sources;

use super::apps::Kind;
use super::site::{DAY, Site};

/// Returns a site whose archive has a base and several segments.
fn archived(archivers: usize) -> Site {
    let mut site = Site::new(Kind::App, 1);
    let mut running = Vec::new();
    for _ in 0..archivers {
        running.push(site.start_archiver(DAY));
        site.write_for(3);
    }
    site.write_for(35);
    running.into_iter().for_each(|archiver| site.stop_archiver(archiver));
    site
}

/// Returns the name of a segment with entries, which is not the last.
fn middle_segment(site: &Site) -> String {
    let names = site.bucket.names("/log/");
    names[names.len() - 3].clone()
}

#[test]
fn each_change_of_a_segment_is_named() {
    let site = archived(1);
    for name in [middle_segment(&site), site.bucket.names("/log/").pop().unwrap()] {
        let intact = site.bucket.read(&name);
        let positions = (0..12).chain((12..intact.len()).step_by(intact.len() / 12));
        for position in positions.chain([intact.len() - 1]) {
            let mut flipped = intact.clone();
            flipped[position] ^= 0x10;
            for bytes in [flipped, intact[..position].to_vec()] {
                site.bucket.write(&name, bytes);
                site.check_refused(
                    Goal::End,
                    &[&format!("s3://bucket/{name} is"), "`--until` can be"],
                );
            }
        }
        site.bucket.write(&name, site.bucket.read(&site.bucket.names("/log/")[0]));
        site.check_refused(Goal::End, &[&name, "does not match its name"]);
        site.bucket.write(&name, intact);
    }
    site.check_end();
}

/// Returns the damage, and the index of each command.
fn scan(site: &Site) -> (Vec<jraft_archive::Error>, Vec<jraft_core::LogIndex>) {
    let (archive, catalog, mut indexes) = (site.archive(), site.catalog(), Vec::new());
    let (start, end) = catalog.span().unwrap();
    let scan = archive.scan(catalog, start..=end, &|_, _| {}, |entry| indexes.push(entry.index));
    (site.world.block_on(scan).unwrap(), indexes)
}

#[test]
fn search_names_a_damaged_segment_and_reads_the_others() {
    for archivers in [1, 2] {
        let site = archived(archivers);
        let (_, all) = scan(&site);
        let names = site.bucket.names("/log/");
        let name = &names[names.len() / 2];
        let intact = site.bucket.read(name);
        for len in [0, intact.len() / 2] {
            site.bucket.write(name, intact[..len].to_vec());
            let (damage, indexes) = scan(&site);
            assert!(
                matches!(&damage[..], [error] if error.to_string().contains(name)),
                "{damage:?}"
            );
            assert!(indexes[0] == all[0] && indexes.last() == all.last());
            assert_eq!(indexes == all, archivers == 2);
        }
    }
}

#[test]
fn missing_segment_is_a_gap_until_the_next_base() {
    let mut site = archived(1);
    let name = middle_segment(&site);
    site.bucket.remove(&name);
    let positions: Vec<u64> =
        name.rsplit('/').next().unwrap().split('-').take(2).map(|n| n.parse().unwrap()).collect();
    let missing = format!("has the entries from {} to {}", positions[0] + 1, positions[1]);
    let until = site.catalog().restorable_until().unwrap();
    site.check_refused(Goal::End, &[&missing, &format!("`--until {until}`")]);
    site.check(Goal::Until(until));

    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    site.stop_archiver(archiver);
    site.check_end();
    let [gap] = &site.catalog().gaps()[..] else { panic!() };
    assert!(gap.after == until && gap.before.is_some() && gap.cause.contains(&missing), "{gap:?}");
}

#[test]
fn each_damaged_file_of_a_base_is_named() {
    let site = archived(1);
    for name in site.bucket.names("/base/") {
        let (folder, file) = name.rsplit_once('/').unwrap();
        let intact = site.bucket.read(&name);
        site.bucket.write(&name, intact[..intact.len() - 1].to_vec());
        site.check_refused(Goal::End, &[&format!("s3://bucket/{folder}/{file}")]);
        site.bucket.write(&name, intact);
    }
    site.bucket.remove(&site.bucket.names("__raft_snapshot_meta")[0]);
    site.check_refused(Goal::End, &["nothing to restore"]);
}

#[test]
fn second_archiver_replaces_what_the_first_has_lost() {
    let site = archived(2);
    assert_eq!(site.catalog().periods().len(), 1);
    let period = site.catalog().periods()[0];
    for time in (period.from.0..period.until.0).step_by(7300) {
        assert!(site.check(Goal::Until(jraft_archive::Time(time))).damage.is_empty());
    }
    let (_, entries) = scan(&site);
    assert!(entries.len() > 150 && entries.is_sorted_by(|a, b| a < b), "{entries:?}");

    let time = period.until.minus(std::time::Duration::from_secs(15));
    let mut reported = 0;
    for name in site.bucket.names("/log/") {
        let intact = site.bucket.read(&name);
        site.bucket.write(&name, b"\x01damaged".to_vec());
        if let Ok((extracted, _)) = site.extract(Goal::Until(time), /* history */ None) {
            assert!(extracted.has_until.unwrap().distance(time).as_millis() <= 1010);
            assert!(extracted.damage.iter().all(|error| error.to_string().contains(&name)));
            reported += extracted.damage.len();
        } else {
            // The second archiver has started later.
            assert!(site.bucket.names("/log/")[..3].contains(&name), "{name}");
        }
        site.bucket.write(&name, intact);
    }
    assert!(reported >= 3, "{reported}");
}

#[test]
fn archiver_starts_again_after_a_damaged_last_segment() {
    let mut site = archived(1);
    site.bucket.write(&site.bucket.names("/log/").pop().unwrap(), Vec::new());
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    site.stop_archiver(archiver);
    assert_eq!(site.log.containing("the archive has a gap").len(), 1);
    assert!(site.check_end().damage.is_empty());
}

#[test]
fn base_that_changes_while_it_waits_for_the_bucket_is_taken_again() {
    for damage in [std::fs::remove_file, |path| std::fs::write(path, "")] {
        let mut site = Site::new(Kind::App, 1);
        let archiver = site.start_archiver(DAY);
        site.write_for(3);
        site.bucket.is_down.store(true, Ordering::Relaxed);
        site.archivers_clock.set(DAY * 2);
        site.write_for(3);
        let dir = archiver.work_dir.join("base");
        let files = sources::files(&dir).into_iter().map(|name| dir.join(name));
        damage(files.max_by_key(|path| path.metadata().unwrap().len()).unwrap()).unwrap();
        site.bucket.is_down.store(false, Ordering::Relaxed);
        site.write_for(15);
        site.stop_archiver(archiver);
        assert_eq!(site.catalog().base_count(), 2);
        assert!(site.check_end().damage.is_empty());
    }
}

#[test]
fn archiver_waits_for_an_archive_that_has_disappeared() {
    let mut site = Site::new(Kind::App, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    let objects = site.bucket.names("").into_iter().map(|name| (site.bucket.read(&name), name));
    let objects: Vec<_> = objects.collect();
    objects.iter().for_each(|(_, name)| site.bucket.remove(name));
    site.write_for(25);
    assert_eq!(site.bucket.names(""), [""; 0]);
    assert_eq!(site.log.containing("Bring the archive back").len(), 1);

    objects.into_iter().for_each(|(bytes, name)| site.bucket.write(&name, bytes));
    site.write_for(5);
    site.stop_archiver(archiver);
    assert_eq!(site.catalog().gaps(), []);
    site.check_end();
}

#[test]
fn archive_of_another_group_or_format_is_refused() {
    let site = archived(1);
    let open = |subject: Subject| {
        let runtime = site.runtime(&site.members_clock);
        let open = jraft_archive::Archive::open_or_create(&runtime, site.root(), &subject);
        site.world.block_on(open).unwrap_err().to_string()
    };
    let group = |name: &str| Subject::Group(name.parse().unwrap());
    for subject in [group("other"), Subject::Cluster("numbers".to_owned())] {
        assert!(open(subject).contains("is the archive of group numbers, not of"));
    }
    site.bucket.write("archive/archive.json", br#"{"format":1,"cluster":"bank"}"#.to_vec());
    assert!(open(Subject::Cluster("kv".to_owned())).contains("of cluster bank, not of cluster kv"));
    site.bucket.write("archive/archive.json", br#"{"format":2}"#.to_vec());
    assert!(open(group("numbers")).contains("the archive has format 2"));
    site.bucket.remove("archive/archive.json");
    assert!(open(group("numbers")).contains("is not empty"));
}
