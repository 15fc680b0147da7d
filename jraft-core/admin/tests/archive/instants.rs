//! Each instant restores to exactly what the clients' record allows.

use std::sync::atomic::Ordering;
use std::time::Duration;

use jraft_archive::{Goal, Time};
use jraft_core::backup::{self, BackupKind};
use jraft_db::sqlite::rusqlite::Connection;
use jraft_db::sqlite::{FileOptions, backup_to_file};

use super::apps::Kind;
use super::site::{DAY, Site};

fn restore_under_faults(kind: Kind) {
    let mut site = Site::new(kind, 3);
    let mut archiver = site.start_archiver(DAY);
    let mut random = fastrand::Rng::with_seed(kind as u64);
    site.write_for(3);
    for _ in 0..6 {
        // The first member is the archiver's only seed.
        let victim = if random.bool() { site.leader() } else { 0 };
        site.stop(victim);
        site.bucket.is_down.store(random.bool(), Ordering::Relaxed);
        site.write_for(random.u64(1..14));
        site.start(victim, /* backup */ None);
        site.bucket.is_down.store(false, Ordering::Relaxed);
        if random.bool() {
            drop(archiver);
            site.write_for(random.u64(0..3));
            archiver = site.start_archiver(DAY);
        }
        site.write_for(random.u64(1..6));
    }
    site.stop_archiver(archiver);

    let catalog = site.catalog();
    let [period] = catalog.periods()[..] else { panic!("{:?}", catalog.periods()) };
    assert_eq!((catalog.base_count(), catalog.gaps()), (1, Vec::new()));
    let times = (0..6).map(|_| Time(random.u64(period.from.0..period.until.0)));
    for time in times.chain([period.from, period.until]) {
        site.check(Goal::Until(time));
    }
    site.check_end();
}

#[test]
fn state_machine_restores_each_instant_under_faults() {
    restore_under_faults(Kind::StateMachine);
}

#[test]
fn app_restores_each_instant_under_faults() {
    restore_under_faults(Kind::App);
}

#[test]
fn rows_restore_each_instant_under_faults() {
    restore_under_faults(Kind::Rows);
}

#[test]
fn sqlite_restores_each_instant_under_faults() {
    restore_under_faults(Kind::Sqlite);
}

#[test]
fn archive_lacks_at_most_twelve_seconds_and_resolves_one() {
    let mut site = Site::new(Kind::App, 1);
    let _archiver = site.start_archiver(DAY);
    site.write_for(2);
    for _ in 0..35 {
        site.write_for(1);
        let age = site.catalog().restorable_until().unwrap().distance(site.now());
        assert!(age <= Duration::from_secs(12), "{age:?}");
    }
    assert!(site.bucket.names("/log/").len() <= 6, "{:?}", site.bucket.names("/log/"));
    let time = site.now().minus(Duration::from_millis(20_300));
    let has_until = site.check(Goal::Until(time)).has_until.unwrap();
    assert!(has_until.distance(time) <= Duration::from_millis(1010), "{has_until} for {time}");

    // The archiver stores what it has, although it reaches no member.
    let (numbers, lost_at) = (site.numbers(), site.now());
    site.stop_all();
    site.wait(15);
    let extracted = site.check(Goal::End);
    assert!(extracted.has_until.unwrap().distance(lost_at) <= Duration::from_secs(1));
    assert!(numbers.len() > 150);
}

#[test]
fn each_entry_can_be_the_first_that_is_omitted() {
    let mut site = Site::new(Kind::Sqlite, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(2);
    let mut states = Vec::new();
    for _ in 0..4 {
        states.push((site.member(0).node.status().last_log.index.next(), site.numbers()));
        site.write_for(4);
    }
    site.stop_archiver(archiver);

    for (index, numbers) in states {
        let (extracted, dir) = site.extract(Goal::Before(0, index), None).unwrap();
        assert_eq!((extracted.last[0].next(), site.restore(&dir)), (index, numbers));
    }
    let period = site.catalog().periods()[0];
    let range = format!("`--before` can be {} to {}", period.first + 1, period.last + 1);
    for index in [0, period.first, period.last + 2, u64::MAX] {
        site.check_refused(Goal::Before(0, jraft_core::LogIndex(index)), &[&range]);
    }
    for index in [period.first + 1, period.last + 1] {
        site.check(Goal::Before(0, jraft_core::LogIndex(index)));
    }
}

#[test]
fn time_without_marks_is_refused_with_the_nearest_instants() {
    let mut site = Site::new(Kind::App, 1);
    let before_start = site.now();
    site.wait(1);
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    site.stop_archiver(archiver);
    site.write_for(1);
    let unmarked = site.now();
    let unmarked_index = site.member(0).node.status().last_log.index;
    site.wait(120);
    site.stop_archiver(site.start_archiver(DAY));

    let [first, second] = site.catalog().periods()[..] else { panic!() };
    let until = |time: Time| format!("`--until {time}`");
    site.check_refused(Goal::Until(before_start), &["begins later", &until(first.from)]);
    site.check_refused(
        Goal::Until(unmarked),
        &["no marks", &until(first.until), &until(second.from)],
    );
    site.check_refused(Goal::Until(site.now().plus(DAY)), &["ends earlier", &until(second.until)]);
    site.check(Goal::Before(0, unmarked_index));

    // Without a write, the time between two archivers has the state of both.
    site.wait(600);
    site.stop_archiver(site.start_archiver(DAY));
    site.check(Goal::Until(site.now().minus(Duration::from_secs(300))));
    assert_eq!(site.catalog().base_count(), 1);
}

#[test]
fn large_entries_are_uploaded_in_parts() {
    let mut site = Site::new(Kind::App, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(2);
    site.padding = 3 << 20;
    site.bucket.is_down.store(true, Ordering::Relaxed);
    site.write_for(1);
    site.wait(3);
    site.bucket.is_down.store(false, Ordering::Relaxed);
    site.wait(5);
    assert_eq!(site.bucket.multipart_uploads.load(Ordering::Relaxed), 1);
    site.stop_archiver(archiver);
    site.check_end();
}

#[test]
fn migration_causes_a_base_and_can_be_undone() {
    let mut site = Site::new(Kind::Sqlite, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    let before = site.now();
    site.stop_all();
    site.wait(2);
    site.kind = Kind::MigratedSqlite;
    site.start_all(/* backup */ None);
    site.write_for(8);
    site.stop_archiver(archiver);
    assert_eq!(site.catalog().base_count(), 2);

    let versions = |site: &Site, goal| {
        let (_, dir) = site.extract(goal, None).unwrap();
        let runtime = site.runtime(&site.members_clock);
        let description = site.world.block_on(backup::describe(&runtime, &dir)).unwrap().unwrap();
        assert_eq!(description.kind, BackupKind::OneInstant);
        let file = site.new_path();
        let version = backup_to_file(&dir, &file, &FileOptions::default()).unwrap();
        let db = Connection::open(file).unwrap();
        let columns = db.prepare("SELECT * FROM numbers").unwrap().column_count();
        let tokens = "SELECT group_concat(token) FROM numbers";
        let tokens: String = db.query_row(tokens, [], |row| row.get(0)).unwrap();
        ((description.app_version.unwrap(), version, columns), tokens)
    };
    assert_eq!(versions(&site, Goal::Until(before)).0, (1, 1, 3));
    let from_new_base = versions(&site, Goal::End);
    assert_eq!(from_new_base.0, (2, 2, 4));

    // The log alone leads through the migration, to the same random numbers.
    site.bucket.remove(site.bucket.names("__raft_snapshot_meta").last().unwrap());
    assert_eq!(versions(&site, Goal::End), from_new_base);
    site.check_end();
}

#[test]
fn planned_stop_leaves_out_no_write() {
    let mut site = Site::new(Kind::App, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    site.world.wait(Duration::from_millis(500));
    site.write_for(1);
    site.terminate(archiver);
    site.check_end();
}
