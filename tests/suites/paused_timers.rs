//! `pause_timers` with a `StoredApp`. The cluster simulator's tests of pruning cover an `App`.

use std::time::Duration;

use jraft_core::internal::RaftGroupBuilderExt;
use jraft_core::{ApplyContext, ApplyError, GroupTime, RaftGroupService, StoredApp};
use jraft_db::rows::{Rows, Transaction, View};
use jraft_tests::world::World;

const FIRED: &str = "fired";

/// A timer that is due from the start. A command returns whether it has fired.
struct Timer;

impl StoredApp for Timer {
    type Store = Rows;
    type Command = ();
    type Reply = bool;

    fn apply(&self, db: &Transaction, _: &ApplyContext, (): ()) -> Result<bool, ApplyError> {
        Ok(db.get(FIRED)?.is_some())
    }

    fn on_time(&self, db: &Transaction, _: &ApplyContext) -> Result<(), ApplyError> {
        db.put(FIRED, "");
        Ok(())
    }

    fn wake_at(&self, db: &Transaction, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        Ok(db.get(FIRED)?.is_none().then_some(GroupTime(1)))
    }
}

#[test]
fn paused_timer_fires_after_restart() {
    let world = World::with_virtual_time();
    let dir = tempfile::tempdir().unwrap();
    let runtime = world.runtime().build().unwrap();
    let me = "127.0.0.1:8081";
    let builder = || {
        let builder = RaftGroupService::builder("timer", me).initial_conf(me);
        builder.runtime(&runtime).data_dir(dir.path())
    };

    let service = world.block_on(builder().pause_timers().start_stored(Timer)).unwrap();
    assert!(!world.block_on(service.handle().propose(())).unwrap());
    let last_log = service.node().status().last_log;
    world.wait(Duration::from_secs(3));
    assert_eq!(service.node().status().last_log, last_log, "the leader must not append a tick");
    world.block_on(service.shutdown()).unwrap();

    let service = world.block_on(builder().start_stored(Timer)).unwrap();
    let fired = service.handle().wait_for(|db: &View| db.get(FIRED).unwrap());
    world.timeout(Duration::from_secs(60), fired).unwrap().unwrap();
    world.block_on(service.shutdown()).unwrap();
}
