//! The samples of `docs/develop/time.md`.

use super::*;
use jraft_tests::world::World;

use jraft_core::{App, ApplyContext, GroupTime};
use std::{collections::BTreeMap, time::Duration};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Locks {
    now: GroupTime,
    term: u64,
    /// The expiry and the duration of each lock.
    held: BTreeMap<String, (GroupTime, Duration)>,
}

impl App for Locks {
    type Command = (String, Duration);
    type Reply = bool;

    fn apply(&mut self, (name, ttl): (String, Duration)) -> bool {
        let is_free = !self.held.contains_key(&name);
        self.held.entry(name).or_insert((self.now + ttl, ttl));
        is_free
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.now = context.time;
        // No lock can be renewed without a leader, so a new leader extends them all.
        if self.term != context.id.term.0 {
            self.term = context.id.term.0;
            self.held.values_mut().for_each(|(expiry, ttl)| *expiry = context.time + *ttl);
        }
        self.held.retain(|_, (expiry, _)| *expiry > context.time);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.held.values().map(|(expiry, _)| *expiry).min()
    }
}

#[tokio::test]
async fn lock_expires_without_a_command() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Locks>(&runtime).await;
    let locks = members[0].handle();
    assert!(locks.propose(("printer".into(), Duration::from_secs(3600))).await?);
    assert!(!locks.propose(("printer".into(), Duration::from_secs(3600))).await?);
    assert!(locks.propose(("scanner".into(), Duration::from_millis(50))).await?);
    locks.wait_for(|locks| (!locks.held.contains_key("scanner")).then_some(())).await?; // expired

    Ok(runtime.shutdown().await?)
}

use jraft_core::{ApplyError, StoredApp};
use jraft_db::sqlite::{Query, Sqlite, Transaction, rusqlite};

struct Leases {
    ttl: Duration,
}

/// Serves both `apply` and reads.
fn live_names(db: &impl Query) -> rusqlite::Result<Vec<String>> {
    db.query_all("SELECT name FROM leases ORDER BY name", [], |row| row.get(0))
}

impl StoredApp for Leases {
    type Store = Sqlite;
    type Command = String; // creates or renews the lease with this name
    type Reply = Vec<String>;

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(
            "CREATE TABLE leases(name TEXT PRIMARY KEY, expiry INT);
             CREATE INDEX by_expiry ON leases(expiry);
             CREATE TABLE grace(term INT, until INT);
             INSERT INTO grace VALUES(0, 0);",
        )?)
    }

    fn apply(
        &self,
        db: &Transaction,
        context: &ApplyContext,
        name: String,
    ) -> Result<Vec<String>, ApplyError> {
        let expiry = (context.time + self.ttl).as_millis();
        db.execute("REPLACE INTO leases VALUES(?1, ?2)", (name, expiry))?;
        Ok(live_names(db)?)
    }

    fn on_time(&self, db: &Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        // No lease expires within one `ttl` after a leader change.
        let until = (context.time + self.ttl).as_millis();
        let term = context.id.term.0.cast_signed();
        db.execute("UPDATE grace SET term = ?1, until = ?2 WHERE term < ?1", (term, until))?;
        db.execute(
            "DELETE FROM leases WHERE name IN (
               SELECT name FROM leases WHERE expiry <= (SELECT ?1 FROM grace WHERE until <= ?1)
               ORDER BY expiry LIMIT 200)",
            [context.time.as_millis()],
        )?;
        Ok(())
    }

    fn wake_at(&self, db: &Transaction, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        let sql = "SELECT max(until, (SELECT min(expiry) FROM leases)) FROM grace";
        let first: Option<i64> = db.query_row(sql, [], |row| row.get(0))?;
        Ok(first.map(GroupTime::from_millis))
    }
}

#[tokio::test]
async fn stored_lease_expires_and_is_extended_in_a_new_term() -> TestResult {
    let dir = tempfile::tempdir()?;
    let start = async |ttl| {
        let runtime = Runtime::builder().in_memory(&Network::new()).build().unwrap();
        let builder = RaftGroupService::builder("leases", "a:1").initial_conf("a:1");
        builder.runtime(&runtime).data_dir(dir.path()).start_stored(Leases { ttl }).await
    };
    let service = start(Duration::ZERO).await?;
    service.handle().propose("short".to_owned()).await?;
    service.handle().wait_for(|db| live_names(db).unwrap().is_empty().then_some(())).await?;
    service.shutdown().await?;

    let service = start(Duration::from_secs(1)).await?;
    service.handle().propose("old".to_owned()).await?;
    service.shutdown().await?;

    tokio::time::sleep(Duration::from_millis(1100)).await;
    let service = start(Duration::from_secs(3600)).await?;
    assert_eq!(service.handle().propose("new".to_owned()).await?, ["new", "old"]);
    Ok(service.shutdown().await?)
}

/// [`Leases`] in a database that starts with this many expired ones, which all have one deadline.
struct ExpiredLeases(u32);

impl ExpiredLeases {
    const LEASES: Leases = Leases { ttl: Duration::ZERO };

    /// Checks in virtual time that all leases expire without a pause between the batches of 200.
    fn check_all_expire_at_once(self) {
        let world = World::with_virtual_time();
        let dir = tempfile::tempdir().unwrap();
        let runtime = world.runtime().build().unwrap();
        let builder = RaftGroupService::builder("leases", "a:1").initial_conf("a:1");
        let builder = builder.runtime(&runtime).data_dir(dir.path());
        let service = world.block_on(builder.start_stored(self)).unwrap();

        let is_empty = |db: &jraft_db::sqlite::View| {
            let has_lease = db.prepare("SELECT 1 FROM leases").unwrap().exists([]).unwrap();
            (!has_lease).then_some(())
        };
        // The group takes 2.6 s to start. A pause of 20 ms after each batch would exceed this.
        let deleted = world.timeout(Duration::from_secs(4), service.handle().wait_for(is_empty));
        deleted.expect("the leases must expire at once").unwrap();
        world.block_on(service.shutdown()).unwrap();
    }
}

impl StoredApp for ExpiredLeases {
    type Store = Sqlite;
    type Command = ();
    type Reply = ();

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        Self::LEASES.migrate(db, version)?;
        let insert = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
                      INSERT INTO leases SELECT i, 1 FROM n";
        Ok(db.execute(insert, [self.0]).map(drop)?)
    }

    fn apply(&self, _: &Transaction, _: &ApplyContext, (): ()) -> Result<(), ApplyError> {
        Ok(())
    }

    fn on_time(&self, db: &Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        Self::LEASES.on_time(db, context)
    }

    fn wake_at(&self, db: &Transaction, version: u32) -> Result<Option<GroupTime>, ApplyError> {
        Self::LEASES.wake_at(db, version)
    }
}

#[test]
fn batches_of_expired_leases_follow_each_other_at_once() {
    ExpiredLeases(15_000).check_all_expire_at_once();
}

#[test]
#[ignore = "takes several seconds"]
fn all_of_150_000_leases_with_one_deadline_expire() {
    ExpiredLeases(150_000).check_all_expire_at_once();
}
