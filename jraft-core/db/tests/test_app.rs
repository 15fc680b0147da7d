//! Unit tests of an application without a node.

use std::time::Duration;

use jraft_core::store::TestApp;
use jraft_core::{ApplyContext, ApplyError, Error, GroupTime, StoredApp};
use jraft_db::rows::{Rows, Transaction};
use jraft_db::{test_app, test_app_at};

use crate::support::assert_contains;

const LIFETIME: Duration = Duration::from_secs(60);

/// Stores names for a minute, and replies with their number. Version 2 stores them in upper case.
struct Names;

impl StoredApp for Names {
    type Store = Rows;
    type Command = String;
    type Reply = usize;

    const VERSION: u32 = 2;

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        if version == 2 {
            for row in db.prefix([]) {
                let (name, expiry) = row?;
                db.delete(&name);
                if db.get(name.to_ascii_uppercase())?.is_some() {
                    return Err("two names differ only in case".into());
                }
                db.put(name.to_ascii_uppercase(), expiry);
            }
        }
        Ok(())
    }

    fn apply(
        &self,
        db: &Transaction,
        context: &ApplyContext,
        name: String,
    ) -> Result<usize, ApplyError> {
        let key = if context.version >= 2 { name.to_ascii_uppercase() } else { name.clone() };
        db.put(key, (context.time + LIFETIME).0.to_be_bytes());
        match name.as_str() {
            "error" => Err("a bad name".into()),
            "panic" => panic!("a worse name"),
            _ => Ok(db.prefix([]).count()),
        }
    }

    fn on_time(&self, db: &Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        for row in db.prefix([]) {
            let (name, expiry) = row?;
            if decode_time(&expiry) <= context.time {
                db.delete(name);
            }
        }
        Ok(())
    }

    fn wake_at(&self, db: &Transaction, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        Ok(db.prefix([]).map(|row| decode_time(&row.unwrap().1)).min())
    }
}

fn decode_time(bytes: &[u8]) -> GroupTime {
    GroupTime(u64::from_be_bytes(bytes.try_into().unwrap()))
}

fn names(app: &TestApp<Names>) -> Vec<String> {
    app.read(|db| {
        db.prefix([]).map(|row| String::from_utf8(row.unwrap().0.into()).unwrap()).collect()
    })
}

#[test]
fn command_returns_its_reply_at_the_latest_version() {
    let mut app = test_app(Names);
    assert_eq!(app.apply("ann".into()).unwrap(), 1);
    assert_eq!(app.apply("bob".into()).unwrap(), 2);
    assert_eq!(names(&app), ["ANN", "BOB"]);
}

#[test]
fn error_or_panic_undoes_only_its_command() {
    let mut app = test_app(Names);
    app.apply("ann".into()).unwrap();
    for (name, message) in [("error", "a bad name"), ("panic", "a worse name")] {
        let Err(Error::Command(error)) = app.apply(name.into()) else { panic!("it must fail") };
        assert_contains(error, message);
    }
    app.apply("bob".into()).unwrap();
    assert_eq!(names(&app), ["ANN", "BOB"]);
}

#[test]
fn migration_changes_existing_rows() {
    let mut app = test_app_at(Names, 1);
    app.apply("ann".into()).unwrap();
    assert_eq!(names(&app), ["ann"]);
    app.migrate(2).unwrap();
    assert_eq!(names(&app), ["ANN"]);
}

#[test]
fn failed_migration_keeps_the_version_and_the_data() {
    let mut app = test_app_at(Names, 1);
    app.apply("Ann".into()).unwrap();
    app.apply("ann".into()).unwrap();
    assert_contains(app.migrate(2).unwrap_err(), "differ only in case");
    app.apply("bob".into()).unwrap();
    assert_eq!(names(&app), ["Ann", "ann", "bob"]);
}

#[test]
#[should_panic(expected = "`VERSION` is 2")]
fn unknown_version_panics() {
    drop(test_app_at(Names, 3));
}

#[test]
fn advance_wakes_the_application_when_it_is_due() {
    let mut app = test_app(Names);
    let start = app.time();
    app.apply("ann".into()).unwrap();
    app.advance(LIFETIME / 2).unwrap();
    app.apply("bob".into()).unwrap();
    assert_eq!(names(&app), ["ANN", "BOB"]);
    app.advance(LIFETIME / 2).unwrap();
    assert_eq!(names(&app), ["BOB"]);
    assert_eq!(app.time(), start + LIFETIME);
}
