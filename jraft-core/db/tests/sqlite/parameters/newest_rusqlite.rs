//! The kinds of parameters that the oldest rusqlite lacks. `tests/sqlite/versions.py` omits this
//! file for that version.

use std::cell::Cell;
use std::ffi::c_void;

use jraft_db::sqlite::rusqlite::types::Assign;
use jraft_db::sqlite::rusqlite::{Result, ToSql, named_params, params_from_iter};

use super::{INSERT, MANY, assert_pointers_fail_their_calls, compare, insert_many};

/// A parameter whose conversion runs a closure.
struct Computed<F>(F);

impl<F: Fn(Assign<'_>) -> Result<()>> ToSql for Computed<F> {
    fn to_sql(&self, target: Assign<'_>) -> Result<()> {
        self.0(target)
    }
}

#[test]
fn conversion_runs_once_and_may_write_or_fail() {
    assert_like_plain_sqlite!(|db| {
        let calls = Cell::new(0);
        let counted = Computed(|target: Assign<'_>| {
            calls.set(calls.get() + 1);
            db.execute(INSERT, ["from the conversion"])?;
            target.assign_int(calls.get())
        });
        db.execute(INSERT, [&counted])?;
        db.execute(INSERT, [Computed(|_: Assign<'_>| db.execute_batch("invalid"))]).unwrap_err();
        db.execute(INSERT, [Computed(|_: Assign<'_>| Ok(()))])?;
        db.execute(INSERT, [&counted])
    });
}

#[test]
fn c_string_is_stored_as_on_plain_sqlite() {
    assert_like_plain_sqlite!(|db| db.execute(INSERT, [c"from C"]));
}

#[test]
fn write_with_pointer_of_any_type_fails_its_call() {
    let raw_pointer = (std::ptr::null_mut::<c_void>(), c"");
    assert_pointers_fail_their_calls(&[
        &|db| db.prepare(INSERT)?.insert([(Box::new(1), c"another type")]).map(drop),
        &|db| db.execute(INSERT, named_params! {"?1": raw_pointer}).map(drop),
        &|db| {
            let values = (1..=MANY).map(|number| (number == MANY).then_some(raw_pointer));
            db.execute(&insert_many(), params_from_iter(values)).map(drop)
        },
    ]);
}
