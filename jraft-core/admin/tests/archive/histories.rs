//! The entries from before and after a restore or a recovery never mix.

use jraft_archive::Goal;
use jraft_core::admin::CliService;
use jraft_test_support::files::copy_dir;

use super::apps::Kind;
use super::site::{DAY, GROUP, Site};

/// Checks that each of two histories ends with its own numbers, and that both have some index.
fn check_two_histories(site: &Site, old_numbers: &super::apps::Numbers) {
    let catalog = site.catalog();
    let [old, new] = catalog.periods()[..] else { panic!("{:?}", catalog.periods()) };
    assert!(catalog.gaps()[0].cause.contains(&format!("has begun the history {}", new.history)));
    assert_eq!(site.check_end().history, new.history);
    let (_, dir) = site.extract(Goal::End, Some(old.history)).unwrap();
    assert_eq!(site.restore(&dir), *old_numbers);

    let choices =
        [old, new].map(|period| format!("--history {}   {}", period.history, period.from));
    site.check_refused(Goal::End, &[&choices[0], &choices[1]]);
    let index = jraft_core::LogIndex(new.first + 1);
    site.check_refused(Goal::Before(0, index), &["several histories", &choices[0]]);
    let numbers = |history| site.restore(&site.extract(Goal::Before(0, index), history).unwrap().1);
    assert!(numbers(Some(old.history)).is_subset(old_numbers));
    assert!(numbers(Some(new.history)).is_subset(&site.numbers()));
}

#[test]
fn restore_begins_a_new_history() {
    let mut site = Site::new(Kind::Rows, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(25);
    site.wait(2);
    let old_numbers = site.numbers();
    let time = site.now().minus(std::time::Duration::from_secs(20));
    let (_, backup) = site.extract(Goal::Until(time), None).unwrap();
    site.stop_all();
    std::fs::remove_dir_all(site.data_dir(0)).unwrap();
    site.start_all(Some(&backup));
    site.write_for(8);
    site.stop_archiver(archiver);
    check_two_histories(&site, &old_numbers);
}

#[test]
fn group_that_restarts_empty_does_not_hide_its_old_data() {
    let mut site = Site::new(Kind::App, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(12);
    site.wait(2);
    let old_numbers = site.numbers();
    site.stop_all();
    std::fs::remove_dir_all(site.data_dir(0)).unwrap();
    site.start_all(/* backup */ None);
    site.write_for(8);
    site.stop_archiver(archiver);
    assert_eq!(site.log.containing("they have lost their data").len(), 1);
    site.check_refused(Goal::End, &["a new, empty group"]);
    let old = site.catalog().periods()[0].history;
    assert_eq!(site.restore(&site.extract(Goal::End, Some(old)).unwrap().1), old_numbers);
}

#[test]
fn reset_peers_begins_a_new_history() {
    let mut site = Site::new(Kind::App, 3);
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    site.stop(0);
    site.write_for(25);
    site.wait(2);
    let old_numbers = site.numbers();
    site.stop_all();

    site.start(0, /* backup */ None);
    let cli = CliService::new(&site.runtime(&site.members_clock));
    let (group, survivor) = (GROUP.parse().unwrap(), &site.addresses[0]);
    let voters = [survivor.parse().unwrap()];
    site.world.block_on(cli.reset_peer(&group, &voters[0], &voters)).unwrap();
    site.write_for(8);
    site.stop_archiver(archiver);
    check_two_histories(&site, &old_numbers);
}

#[test]
fn archiver_does_not_follow_another_group_at_the_address_of_its_seed() {
    let mut site = Site::new(Kind::App, 3);
    let archiver = site.start_archiver(DAY);
    site.write_for(3);
    let cli = CliService::new(&site.runtime(&site.members_clock));
    let (group, seed) = (GROUP.parse().unwrap(), site.addresses[0].clone());
    let members = site.addresses.join(",").parse().unwrap();
    site.world.block_on(cli.remove_peer(&group, &members, &seed.parse().unwrap())).unwrap();
    site.stop(0);
    site.write_for(5);
    let (rehearsal, _runtime) =
        site.start_node(&seed, &seed, &site.new_path(), /* backup */ None);

    site.stop_all();
    site.wait(20);
    assert_eq!(site.log.containing("has another history").len(), 1);
    (1..3).for_each(|member| site.start(member, /* backup */ None));
    site.write_for(5);
    site.stop_archiver(archiver);
    assert_eq!(site.catalog().periods().len(), 1);
    site.check_end();
    site.world.block_on(rehearsal.shutdown);
}

/// The group returns to a copy of its disk, and repeats its history ID, its term and its indexes.
fn roll_back(seconds_without_archiver: u64) {
    let mut site = Site::new(Kind::App, 1);
    let mut archiver = site.start_archiver(DAY);
    site.write_for(3);
    site.stop_all();
    let copy = site.new_path();
    copy_dir(&site.data_dir(0), &copy);
    site.start_all(/* backup */ None);
    site.write_for(12);
    site.wait(2);
    let old_numbers = site.numbers();
    if seconds_without_archiver > 0 {
        site.stop_archiver(archiver);
        archiver = return_to(&mut site, &copy, seconds_without_archiver).unwrap();
    } else {
        return_to(&mut site, &copy, 0);
    }
    site.write_for(5);
    site.stop_archiver(archiver);

    assert_eq!(site.log.containing("returned to old copies").len(), 1);
    let [old, new] = site.catalog().periods()[..] else { panic!() };
    assert_eq!(new.history.to_string(), format!("{}.1", old.history));
    site.check_end();
    assert_eq!(site.restore(&site.extract(Goal::End, Some(old.history)).unwrap().1), old_numbers);
}

/// Starts the member on `copy`. If it is to write for some `seconds`, then starts an archiver.
fn return_to(
    site: &mut Site,
    copy: &std::path::Path,
    seconds: u64,
) -> Option<super::site::Running> {
    site.stop_all();
    std::fs::remove_dir_all(site.data_dir(0)).unwrap();
    copy_dir(copy, &site.data_dir(0));
    site.start_all(/* backup */ None);
    site.write_for(seconds);
    (seconds > 0).then(|| site.start_archiver(DAY))
}

#[test]
fn old_disks_begin_a_branch_under_a_running_archiver() {
    roll_back(0);
}

#[test]
fn old_disks_begin_a_branch_before_they_reach_the_end_of_the_archive() {
    roll_back(2);
}

#[test]
fn old_disks_begin_a_branch_after_they_have_passed_the_end_of_the_archive() {
    roll_back(20);
}
