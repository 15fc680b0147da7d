//! A damaged archive never restores a wrong state, and the error names the damage.

use jraft_archive::Goal;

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
    let mut entries = Vec::new();
    let (archive, catalog) = (site.archive(), site.catalog());
    let scan = archive.scan(&catalog, period.from..=period.until, &|_, _| {}, |entry| {
        entries.push(entry.index);
    });
    site.world.block_on(scan).unwrap();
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
fn archive_of_another_group_or_format_is_refused() {
    let site = archived(1);
    let open = |group: Option<&str>| {
        let (runtime, group) =
            (site.runtime(&site.members_clock), group.map(|name| name.parse().unwrap()));
        let open = jraft_archive::Archive::open_or_create(&runtime, site.root(), group.as_ref());
        site.world.block_on(open).unwrap_err().to_string()
    };
    for group in [Some("other"), None] {
        assert!(open(group).contains("is the archive of group numbers"));
    }
    site.bucket.write("archive/archive.json", br#"{"format":2}"#.to_vec());
    assert!(open(Some("numbers")).contains("the archive has format 2"));
    site.bucket.remove("archive/archive.json");
    assert!(open(Some("numbers")).contains("is not empty"));
}
