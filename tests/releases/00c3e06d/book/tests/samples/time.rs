//! The samples of `docs/develop/time.md`.

use super::*;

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
            "CREATE TABLE leases(name TEXT PRIMARY KEY, expiry INT, term INT);
             CREATE INDEX by_expiry ON leases(expiry);
             CREATE INDEX by_term ON leases(term);",
        )?)
    }

    fn apply(
        &self,
        db: &Transaction,
        context: &ApplyContext,
        name: String,
    ) -> Result<Vec<String>, ApplyError> {
        let expiry = (context.time + self.ttl).as_millis();
        let term = context.id.term.0.cast_signed();
        db.execute("REPLACE INTO leases VALUES(?1, ?2, ?3)", (name, expiry, term))?;
        Ok(live_names(db)?)
    }

    fn on_time(&self, db: &Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        let expiry = (context.time + self.ttl).as_millis();
        let term = context.id.term.0.cast_signed();
        let extend = "UPDATE leases SET expiry = max(expiry, ?1), term = ?2 WHERE term < ?2";
        db.execute(extend, (expiry, term))?;
        db.execute("DELETE FROM leases WHERE expiry <= ?1", [context.time.as_millis()])?;
        Ok(())
    }

    fn wake_at(&self, db: &Transaction, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        let sql = "SELECT min(expiry) FROM leases";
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

    let expiry_of_old = |db: &jraft_db::sqlite::View| {
        db.query_row("SELECT expiry FROM leases WHERE name = 'old'", [], |row| row.get::<_, i64>(0))
    };
    let service = start(Duration::from_secs(3600)).await?;
    service.handle().propose("old".to_owned()).await?;
    let first_expiry = service.handle().try_read(expiry_of_old).await?;
    service.shutdown().await?;

    let service = start(Duration::from_secs(7200)).await?;
    assert_eq!(service.handle().propose("new".to_owned()).await?, ["new", "old"]);
    assert!(service.handle().try_read(expiry_of_old).await? >= first_expiry + 3_600_000);
    Ok(service.shutdown().await?)
}
