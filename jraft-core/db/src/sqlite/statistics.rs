//! Replicates the result of `ANALYZE`.
//!
//! Statistics decide the query plans, and with them the order in which a write visits its rows. All
//! members must therefore have the same. Only the leader computes them, because another version of
//! SQLite might round them differently. The samples in `sqlite_stat4` are discarded: the plans in a
//! transaction do not depend on parameters, and few builds of SQLite have that table.

use rusqlite::{Connection, Result};

/// Creates an empty `sqlite_stat1`, unless it exists. The second statement also changes the version
/// of the schema, which makes the connections of views load the statistics.
pub(super) const CREATE_TABLE: [&str; 2] =
    ["ANALYZE main.sqlite_schema", "DROP TABLE IF EXISTS main.sqlite_stat4"];

/// Returns the statistics of the application's tables, as JSON.
pub(super) fn read(db: &Connection) -> Result<String> {
    db.execute_batch(CREATE_TABLE[0])?;
    let query = "
        SELECT json_group_array(
            json_array(CAST(tbl AS TEXT), CAST(idx AS TEXT), CAST(stat AS TEXT)) ORDER BY tbl, idx)
        FROM main.sqlite_stat1 WHERE tbl NOT GLOB 'jraft_*'";
    db.query_row(query, [], |row| row.get(0))
}

/// Replaces all statistics with the result of [`read`]. The connection must then load them.
pub(super) fn replace(db: &Connection, json: &str) -> Result<()> {
    db.execute_batch(&CREATE_TABLE.join(";"))?;
    db.execute_batch(
        "DROP TABLE IF EXISTS temp.sqlite_stat1; DROP TABLE IF EXISTS temp.sqlite_stat4;
         DELETE FROM main.sqlite_stat1",
    )?;
    let insert = "INSERT INTO main.sqlite_stat1
                  SELECT value ->> 0, value ->> 1, value ->> 2 FROM json_each(?1) ORDER BY key";
    db.execute(insert, [json]).map(drop)
}
