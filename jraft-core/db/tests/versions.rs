//! New releases of a `StoredApp`, its migrations, and the conversion of an `App`.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use jraft_core::{Error, Rejection, block_on};

use crate::groups::start;
use crate::notes::{BROKEN_MIGRATION, EDITED, MIGRATION_LOCK, ORIGINAL, UNCHECKED_VERSION};
use crate::notes::{
    Cluster, Command, Member, Notes, NotesInMemory, Table, add, on_each_table, put,
};
use crate::support::{assert_contains, wait_until};

on_each_table!(
    release_that_ignores_version_keeps_exactly_acknowledged_rows,
    rolling_fix_leaves_equal_databases,
    failed_migration_keeps_old_version_and_allows_rollback,
    rollback_during_migration_discards_it,
    new_leader_does_not_migrate_while_its_predecessor_is_down,
    failed_first_migration_is_repeated_by_fixed_binary,
    older_binary_refuses_to_start_after_migration,
    new_member_does_not_run_edited_migration,
    new_group_serves_only_newest_schema,
    new_group_does_not_wait_for_learner_that_was_never_started,
    new_group_serves_nothing_while_limit_is_zero,
    version_limit_delays_migration,
    app_is_converted_by_backup_and_restore,
    app_cannot_be_switched_in_place,
);

fn release_that_ignores_version_keeps_exactly_acknowledged_rows<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    cluster.start::<S, 2, UNCHECKED_VERSION>(&[0]);
    cluster.make_leader(1);
    cluster.member(0).propose(add("old leader")).unwrap();
    cluster.make_leader(0);
    let result = cluster.member(1).propose(add("new leader"));
    assert!(matches!(result, Err(Error::Command(_))), "{result:?}");

    cluster.start::<S, 2, UNCHECKED_VERSION>(&[1, 2]);
    wait_until(|| cluster.member(2).version() == 2);
    cluster.member(2).propose(add("migrated")).unwrap();
    assert_eq!(cluster.keys(), ["migrated", "old leader"]);
}

fn rolling_fix_leaves_equal_databases<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    cluster.start::<S, 1, EDITED>(&[0]);
    for leader in [1, 0] {
        cluster.make_leader(leader);
        cluster.member(2).propose(add(&format!("leader {leader}"))).unwrap();
    }
    // With the fix, these members still keep what the original has written.
    cluster.start::<S, 1, EDITED>(&[1, 2]);
    let contents = cluster.contents();
    assert_contains(&contents["leader 1"], &format!("release {ORIGINAL}"));
    assert_contains(&contents["leader 0"], &format!("release {EDITED}"));
}

fn failed_migration_keeps_old_version_and_allows_rollback<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    cluster.member(0).propose(add("a")).unwrap();
    cluster.start::<S, 2, BROKEN_MIGRATION>(&[0, 1, 2]);
    let message = "the migration to version 2 failed: injected mistake";
    wait_until(|| cluster.members().all(|member| member.has_warning(message)));
    let error = cluster.member(0).propose(Command::NeedsVersion2).unwrap_err();
    assert_eq!(error.http_status(), 503);
    assert_contains(error, message);
    cluster.member(0).propose(add("b")).unwrap();

    cluster.start::<S, 1, ORIGINAL>(&[0, 1, 2]);
    cluster.member(0).propose(add("c")).unwrap();
    assert_eq!(Vec::from_iter(cluster.contents().into_keys()), ["a", "b", "c", "migration 1"]);
    assert!(cluster.members().all(|member| member.version() == 1 && !member.has_warning(message)));
}

fn rollback_during_migration_discards_it<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    let lock = cluster.data_dir(0).with_extension("lock");
    cluster.member(0).propose(put(MIGRATION_LOCK, lock.display())).unwrap();
    cluster.start::<S, 2, ORIGINAL>(&[0, 1]);
    cluster.make_leader(0);
    cluster.start::<S, 2, ORIGINAL>(&[2]);
    wait_until(|| lock.exists());
    assert!(cluster.member(0).node().report().is_migrating);

    cluster.start::<S, 1, ORIGINAL>(&[2]);
    // This rejection shows that the leader has noticed the rollback.
    let error = cluster.member(0).propose(Command::NeedsVersion2).unwrap_err();
    assert!(error.is_rejected(), "{error}");
    std::fs::remove_file(lock).unwrap();
    cluster.member(2).propose(add("a")).unwrap();
    assert!(!cluster.contents().contains_key("migration 2"));
}

fn new_leader_does_not_migrate_while_its_predecessor_is_down<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    cluster.start::<S, 2, BROKEN_MIGRATION>(&[0]);
    // The others would succeed, so they must not try before member 0 has.
    let limit = Arc::new(AtomicU32::new(1));
    for i in [1, 2] {
        let limit = Arc::clone(&limit);
        cluster.stop(&[i]);
        let builder = cluster.builder(i).version_limit(move || limit.load(SeqCst));
        cluster.start_with::<S, 2, ORIGINAL>(i, builder);
    }
    wait_until(|| {
        cluster.make_leader(0);
        cluster.member(0).has_warning("injected mistake")
    });

    limit.store(2, SeqCst);
    cluster.stop(&[0]);
    let sees_member_down =
        |member: &dyn Member| member.node().report().peers.values().any(|peer| !peer.reachable);
    wait_until(|| cluster.members().any(sees_member_down));
    cluster.start::<S, 1, ORIGINAL>(&[0]);
    cluster.member(0).propose(add("a")).unwrap();
    assert!(!cluster.contents().contains_key("migration 2"));
}

fn failed_first_migration_is_repeated_by_fixed_binary<S: Table>() {
    let mut cluster = Cluster::stopped("a:1");
    cluster.start::<S, 1, BROKEN_MIGRATION>(&[0]);
    let message = "the migration to version 1 failed: injected mistake";
    assert_contains(cluster.member(0).read().unwrap_err(), message);
    let error = cluster.member(0).propose(add("a")).unwrap_err();
    assert!(error.is_rejected(), "{error}");
    assert_contains(error, message);

    cluster.start::<S, 1, ORIGINAL>(&[0]);
    wait_until(|| cluster.member(0).version() == 1);
    cluster.member(0).propose(add("b")).unwrap();
    assert_eq!(cluster.keys(), ["b"]);
    assert!(!cluster.member(0).has_warning(message));
}

fn older_binary_refuses_to_start_after_migration<S: Table>() {
    let mut cluster = Cluster::of_one::<S>();
    cluster.member(0).propose(add("a")).unwrap();
    cluster.start::<S, 2, ORIGINAL>(&[0]);
    wait_until(|| cluster.member(0).version() == 2);
    cluster.stop(&[0]);
    let error = block_on(cluster.builder(0).start_stored(Notes::<S>::default())).unwrap_err();
    assert_contains(error, "the database has version 2");

    cluster.start::<S, 2, ORIGINAL>(&[0]);
    assert_eq!(cluster.keys(), ["a"]);
}

fn new_member_does_not_run_edited_migration<S: Table>() {
    let mut cluster = Cluster::of_one::<S>();
    cluster.member(0).propose(add("a")).unwrap();
    let contents = cluster.contents();
    cluster.conf = "";
    cluster.start::<S, 1, ORIGINAL>(&[0]);
    assert_eq!(cluster.contents(), contents);
    cluster.start::<S, 1, EDITED>(&[1]);
    block_on(cluster.member(0).node().add_peer(cluster.member(1).node().id().clone())).unwrap();
    assert_eq!(cluster.contents(), contents);
}

fn new_group_serves_only_newest_schema<S: Table>() {
    let mut cluster = Cluster::stopped("a:1,b:1,c:1");
    cluster.start::<S, 2, ORIGINAL>(&[0, 1, 2]);
    for member in cluster.members() {
        assert!(member.read().unwrap().contains_key("migration 2"));
    }
}

/// The first election needs all voters, so only a learner can be missing from the start.
fn new_group_does_not_wait_for_learner_that_was_never_started<S: Table>() {
    let mut cluster = Cluster::stopped("a:1,b:1,c:1/learner");
    cluster.start::<S, 2, ORIGINAL>(&[0, 1]);
    assert!(cluster.member(1).read().unwrap().contains_key("migration 2"));
}

fn new_group_serves_nothing_while_limit_is_zero<S: Table>() {
    let cluster = Cluster::stopped("a:1");
    let builder = cluster.builder(0).configure(|options| options.request_timeout_ms = 100);
    let service = start::<Notes<S>>(builder.version_limit(|| 0));
    let handle = service.handle();
    // Until the group has a leader, the calls fail for that reason.
    let lacks_schema = |error: Rejection| error.to_string().contains("first migration");
    wait_until(|| lacks_schema(block_on(handle.read(|_| ())).unwrap_err()));
    wait_until(|| lacks_schema(block_on(handle.read_local(|_| ())).unwrap_err()));
    wait_until(|| lacks_schema(block_on(handle.wait_for(|_| Some(()))).unwrap_err()));
    block_on(handle.propose(add("a"))).unwrap_err();
}

fn version_limit_delays_migration<S: Table>() {
    let mut cluster = Cluster::stopped("a:1");
    let limit = Arc::new(AtomicU32::new(1));
    let shared_limit = Arc::clone(&limit);
    let builder = cluster.builder(0).version_limit(move || shared_limit.load(SeqCst));
    cluster.start_with::<S, 2, ORIGINAL>(0, builder);
    let member = cluster.member(0);
    let error = member.propose(Command::NeedsVersion2).unwrap_err();
    assert_eq!(error.http_status(), 503);
    assert_contains(error, "held at version 1");
    assert!(!cluster.contents().contains_key("migration 2"));

    limit.store(2, SeqCst);
    member.propose(Command::NeedsVersion2).unwrap();
    assert!(cluster.contents().contains_key("migration 2"));
}

fn app_is_converted_by_backup_and_restore<S: Table>() {
    let old = Cluster::stopped("a:1");
    let app = block_on(old.builder(0).start_app(NotesInMemory::default())).unwrap();
    block_on(app.handle().propose(put("a", "first"))).unwrap();
    let id = app.handle().new_request_id();
    assert_eq!(block_on(app.handle().propose_once(id, put("b", "second"))).unwrap(), 2);
    let index = block_on(app.node().snapshot()).unwrap().index;
    let backup = old.data_dir(0).join(format!("snapshot/1-g/snapshot_{index}"));

    let mut cluster = Cluster::stopped("a:1,b:1,c:1");
    for i in 0..3 {
        cluster.start_with::<S, 1, ORIGINAL>(i, cluster.builder(i).recover_from(&backup));
    }
    cluster.member(0).propose(put("b", "third")).unwrap();
    assert_eq!(cluster.member(1).propose_once(id, put("b", "second")).unwrap(), 2);
    let contents = cluster.contents();
    assert_eq!([&contents["a"], &contents["b"]], ["first", "third"]);
}

fn app_cannot_be_switched_in_place<S: Table>() {
    let cluster = Cluster::stopped("a:1");
    let start_app = || block_on(cluster.builder(0).start_app(NotesInMemory::default())).unwrap();
    for (key, has_snapshot) in [("a", false), ("b", true)] {
        let app = start_app();
        block_on(app.handle().propose(put(key, ""))).unwrap();
        if has_snapshot {
            block_on(app.node().snapshot()).unwrap();
        }
        block_on(app.shutdown()).unwrap();
        let error = block_on(cluster.builder(0).start_stored(Notes::<S>::default())).unwrap_err();
        assert_contains(error, "start it with `start_app`");
    }
    assert_eq!(block_on(start_app().handle().read(|notes| notes.0.len())).unwrap(), 2);
}
