//! What an archive costs the members and the bucket, and how it reports its age.

use std::sync::atomic::Ordering;
use std::time::Duration;

use jraft_archive::Goal;

use super::apps::Kind;
use super::site::{DAY, Site};

fn archive_age(site: &Site) -> Option<f64> {
    let metrics = site.members[site.leader()].as_ref().unwrap().1.prometheus_text();
    let line = metrics.lines().find(|line| line.starts_with("jraft_archive_age_seconds{"))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[test]
fn members_keep_nothing_for_an_archiver_that_falls_behind() {
    let mut site = Site::stopped(Kind::App, 3);
    site.options.raft.log_retention_bytes = 0;
    site.start_all(/* backup */ None);
    assert_eq!(archive_age(&site), None);
    let archiver = site.start_archiver(DAY);
    site.write_for(15);
    assert!(archive_age(&site).unwrap() < 12.0);

    site.bucket.is_down.store(true, Ordering::Relaxed);
    assert_eq!(site.write_for(30), 0);
    assert!(archive_age(&site).unwrap() > 30.0);
    assert_eq!(site.log.containing("the bucket is down").len(), 1);
    drop(archiver);
    for _ in 0..2 {
        assert_eq!(site.write_for(2), 0);
        for member in 0..3 {
            site.world.block_on(site.member(member).node.snapshot()).unwrap();
        }
    }
    let lost_time = site.now().minus(Duration::from_secs(10));
    site.wait(10);
    assert!(archive_age(&site).unwrap() > 44.0);

    site.bucket.is_down.store(false, Ordering::Relaxed);
    let archiver = site.start_archiver(DAY);
    site.write_for(4);
    site.stop_archiver(archiver);
    assert!(archive_age(&site).unwrap() < 12.0);
    assert_eq!(site.log.containing("`log_retention_bytes`").len(), 1);
    let [gap] = &site.catalog().gaps()[..] else { panic!() };
    site.check_refused(Goal::Until(lost_time), &[&gap.cause, "has the entries from"]);
    site.check(Goal::Until(gap.after));
    site.check(Goal::Until(gap.before.unwrap()));
    site.check_end();
}

#[test]
fn idle_group_causes_an_upload_every_five_minutes_and_no_listing() {
    let site = Site::new(Kind::Sqlite, 1);
    let _archiver = site.start_archiver(DAY);
    site.wait(30);
    let counts =
        || [&site.bucket.uploads, &site.bucket.listings].map(|n| n.load(Ordering::Relaxed));
    let [uploads, listings] = counts();
    // That includes an hourly hash check.
    site.wait(75 * 60);
    assert_eq!(counts(), [uploads + 15, listings]);
    assert!(24 * 12 + site.bucket.names("/base/").len() <= 300);
    site.check(Goal::Until(site.now().minus(Duration::from_secs(400))));
}

/// Lets a day pass for the archiver, and also for the members if their clock is right.
fn pass_day(site: &mut Site, day: u32, is_real: bool) {
    if is_real {
        site.members_clock.set(DAY * day + Duration::from_secs(60) * day);
    }
    site.archivers_clock.set(DAY * day + Duration::from_secs(60) * day);
    site.write_for(4);
}

#[test]
fn pruning_keeps_one_more_base_than_needed() {
    let mut site = Site::new(Kind::App, 1);
    let archiver = site.start_archiver(DAY * 2);
    site.write_for(3);
    let first_segment = site.bucket.names("/log/").remove(0);
    let mut counts = Vec::new();
    for day in 1..=5 {
        pass_day(&mut site, day, /* is_real */ true);
        counts.push(site.catalog().base_count());
    }
    site.stop_archiver(archiver);
    assert_eq!(counts, [2, 3, 4, 4, 4]);
    assert!(!site.bucket.names("/log/").contains(&first_segment));

    let periods = site.catalog().periods();
    assert!(periods[0].from < site.now().minus(DAY * 3), "{periods:?}");
    for period in periods {
        site.check(Goal::Until(period.from));
    }
}

#[test]
fn archiver_whose_clock_jumps_ahead_deletes_nothing() {
    let mut site = Site::new(Kind::App, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    for day in 1..=4 {
        pass_day(&mut site, 100 * day, /* is_real */ false);
    }
    pass_day(&mut site, 0, /* is_real */ false);
    site.stop_archiver(archiver);
    assert_eq!(site.log.containing("deleted"), [""; 0]);
    let until = site.catalog().restorable_until().unwrap();
    assert!(until.distance(site.now()) < Duration::from_secs(2), "{until}");
    site.check_end();
}

#[test]
fn pruning_deletes_an_ended_history_and_unfinished_bases() {
    let mut site = Site::new(Kind::App, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    let old = site.catalog().periods()[0].history.to_string();
    let unfinished =
        format!("archive/{old}/base/{:016}-{}-{:08}-{:08}/state", 1, site.now().0, 0, 0);
    let foreign = format!("archive/{old}/notes.txt");
    for name in [&unfinished, &foreign] {
        site.bucket.write(name, Vec::new());
    }
    site.stop_all();
    std::fs::remove_dir_all(site.data_dir(0)).unwrap();
    site.start_all(/* backup */ None);
    site.write_for(5);
    assert!(site.bucket.names(&old).contains(&unfinished));

    pass_day(&mut site, 1, /* is_real */ true);
    assert_eq!(site.catalog().periods()[0].history.to_string(), old);
    pass_day(&mut site, 2, /* is_real */ true);
    assert_eq!(site.bucket.names(&old), [foreign]);
    site.stop_archiver(archiver);
    site.check_end();
}

#[test]
fn archiver_of_another_running_group_deletes_nothing_of_this_one() {
    let mut site = Site::new(Kind::App, 1);
    let archiver = site.start_archiver(DAY * 14);
    site.write_for(3);
    for day in 1..=5 {
        pass_day(&mut site, day, /* is_real */ true);
    }
    site.stop_archiver(archiver);
    let names = site.bucket.names("");

    // This group has the same name, and its clock has the same times.
    let mut other = Site::stopped(Kind::App, 1);
    other.bucket = site.bucket.clone();
    other.start_all(/* backup */ None);
    other.wait(5);
    let archiver = other.start_archiver(DAY);
    other.write_for(3);
    for day in 1..=5 {
        pass_day(&mut other, day, /* is_real */ true);
    }
    other.stop_archiver(archiver);
    assert!(!other.log.containing("deleted").is_empty());
    let remaining = site.bucket.names("");
    assert_eq!(Vec::from_iter(names.iter().filter(|name| !remaining.contains(name))), [""; 0]);
}
