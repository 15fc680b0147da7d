//! The result of `ANALYZE` is replicated.

use jraft_core::store::Store;
use jraft_db::sqlite::rusqlite::Connection;

use super::{Member, NUMBERS};
use crate::support::assert_contains;

/// Returns the plan of a query for which only statistics show the better index.
fn plan(member: &Member) -> String {
    let view = member.store.view().unwrap();
    // `EXPLAIN` alone does not notice a new schema.
    view.query_row("SELECT 1 FROM t", [], |_| Ok(())).unwrap();
    let query = "EXPLAIN QUERY PLAN SELECT * FROM t WHERE rare = 1 AND common = 1";
    Connection::query_row(&view, query, [], |row| row.get(3)).unwrap()
}

#[test]
fn statistics_reach_reads_replays_and_exports() {
    let leader = Member::with_schema(&format!(
        "CREATE TABLE t AS {NUMBERS} SELECT i AS rare, i % 2 AS common FROM n LIMIT 1000;
         CREATE INDEX by_rare ON t(rare); CREATE INDEX by_common ON t(common)"
    ));
    let follower = leader.copy();
    let without_statistics = leader.export();
    for member in [&leader, &follower] {
        assert_contains(plan(member), "by_common");
    }

    follower.replay(&[leader.migrate("ANALYZE").unwrap()]);
    for member in [&leader, &follower, &follower.copy()] {
        assert_contains(plan(member), "by_rare");
        assert!(member.export() == leader.export());
    }
    assert!(leader.export() != without_statistics);

    // A reader that is open must also load statistics that replace others.
    follower.replay(&[leader.execute("UPDATE t SET rare = 1, common = rowid; ANALYZE t").unwrap()]);
    assert_contains(plan(&follower), "by_common");
    let tables = "SELECT group_concat(DISTINCT tbl) FROM sqlite_stat1";
    assert_eq!(follower.text(tables), "t");
}
