//! `jraft_fencing_token()` is the same in a replay, and unknown to older members.

use jraft_core::store::{Call, CallKind, Store};

use super::{Member, call, command};
use crate::support::assert_contains;

const SCHEMA: &str = "CREATE TABLE t(token DEFAULT (jraft_fencing_token()))";
const INSERT: &str = "INSERT INTO t DEFAULT VALUES";

fn execute(member: &Member, mut call: Call, sql: &str) -> Result<Vec<u8>, String> {
    call.fencing_token = 258;
    member.commit(&call, |db| Ok(db.execute_batch(sql)?))
}

/// An upgraded member replays its old log, so never change these bytes.
#[test]
fn recording_has_token_only_if_write_uses_it() {
    let leader = Member::with_schema(SCHEMA);
    let follower = leader.copy();
    let writes = execute(&leader, command(), INSERT).unwrap();
    assert!(writes.starts_with(b"\x02\x10\0\0\0\0\0\0\x01\x02\x01"), "{writes:?}");
    follower.replay(&[writes]);
    assert_eq!(follower.text("SELECT token FROM t"), "258");

    let writes = execute(&leader, command(), "SELECT jraft_fencing_token(); DELETE FROM t");
    assert!(writes.unwrap().starts_with(b"\x02\0\x01"));
}

#[test]
fn token_is_refused_while_older_member_may_replay_it() {
    let member = Member::with_schema(SCHEMA);
    let mut old = call(CallKind::Migration);
    old.protocol_version = 2;
    for sql in [
        INSERT,
        "DELETE FROM t WHERE 0 AND JRAFT_FENCING_TOKEN()",
        "CREATE TABLE u(token DEFAULT (jraft_fencing_token()))",
    ] {
        assert_contains(execute(&member, old, sql).expect_err(sql), "before protocol version 3");
    }

    // Each member converts a backup by itself, however old that is.
    old.is_replayed = false;
    execute(&member, old, INSERT).unwrap();
    assert_eq!(member.text("SELECT token FROM t"), "258");
}

#[test]
fn token_is_refused_in_read_and_in_derived_value() {
    let member = Member::with_schema(SCHEMA);
    let view = member.store.view().unwrap();
    let error = view.query_row("SELECT jraft_fencing_token()", [], |_| Ok(())).unwrap_err();
    assert_contains(error, "outside of a command");
    for sql in [
        "CREATE INDEX i ON t(jraft_fencing_token())",
        "CREATE TABLE u(a, token AS (jraft_fencing_token()) STORED)",
    ] {
        assert_contains(member.migrate(sql).expect_err(sql), "non-deterministic");
    }
}
