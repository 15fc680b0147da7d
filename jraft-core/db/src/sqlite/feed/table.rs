//! What the triggers of the feed must know about a table.

use rusqlite::{OptionalExtension, Result};

use crate::sqlite::dump::{ROW_ID_ALIAS, quote};
use crate::sqlite::errors::sql_error;
use crate::sqlite::{Query, sql};

/// `jraft_feed` has two columns for each, and SQLite allows 2,000.
const MAX_COLUMNS: usize = 998;

pub(super) struct Table {
    pub(super) name: String,
    /// The columns that a change has.
    pub(super) columns: Vec<Column>,
    /// The unique constraints. The first is the [key](Self::key).
    pub(super) constraints: Vec<Constraint>,
}

pub(super) struct Column {
    pub(super) name: String,
    /// What `REPLACE` stores instead of `NULL`, if the column does not allow that.
    pub(super) replacement_for_null: Option<String>,
}

/// A unique index, or the row ID.
pub(super) struct Constraint {
    pub(super) terms: Vec<Term>,
    /// The condition of a partial index.
    pub(super) condition: Option<String>,
}

pub(super) struct Term {
    /// A quoted name, or an expression in parentheses.
    pub(super) sql: String,
    pub(super) collation: String,
}

impl Table {
    pub(super) fn describe(db: &impl Query, name: &str) -> Result<Self> {
        let (name, has_row_ids) = find(db, name)?;
        let columns = "SELECT name, iif(\"notnull\", dflt_value, NULL)
                       FROM pragma_table_xinfo(?1, 'main') ORDER BY cid";
        let mut columns = db.query_all(columns, [&name], |row| {
            Ok(Column { name: row.get(0)?, replacement_for_null: row.get(1)? })
        })?;

        // The primary key comes first.
        let indexes = "SELECT name FROM pragma_index_list(?1, 'main') WHERE \"unique\"
                       ORDER BY origin != 'pk', name";
        let indexes: Vec<String> = db.query_all(indexes, [&name], |row| row.get(0))?;
        let constraints = indexes.iter().map(|index| Constraint::of_index(db, index));
        let mut constraints = constraints.collect::<Result<Vec<_>>>()?;
        if has_row_ids {
            let row_id: String = db.query_row(ROW_ID_ALIAS, [&name], |row| row.get(0))?;
            let terms = vec![Term { sql: quote(&row_id), collation: "BINARY".to_owned() }];
            constraints.insert(0, Constraint { terms, condition: None });
            let has_key = "SELECT max(pk) > 0 FROM pragma_table_xinfo(?1, 'main')";
            if !db.query_row(has_key, [&name], |row| row.get::<_, bool>(0))? {
                columns.insert(0, Column { name: row_id, replacement_for_null: None });
            }
        }
        if columns.len() > MAX_COLUMNS {
            return Err(cannot_capture(&name, &format!("it has more than {MAX_COLUMNS} columns")));
        }
        Ok(Self { name, columns, constraints })
    }

    /// Returns the terms that identify a row: the row ID, or else the primary key.
    pub(super) fn key(&self) -> &[Term] {
        &self.constraints[0].terms
    }
}

/// Returns the name of a table as the schema spells it, and whether it has row IDs.
fn find(db: &impl Query, name: &str) -> Result<(String, bool)> {
    let query = "SELECT name, type, NOT wr FROM pragma_table_list(?1) WHERE schema = 'main'";
    let found = db.query_row(query, [name], |row| row.try_into()).optional()?;
    let Some((name, kind, has_row_ids)): Option<(String, String, bool)> = found else {
        return Err(cannot_capture(name, "there is no such table"));
    };
    if kind != "table" {
        return Err(cannot_capture(&name, "it is a view, a virtual table or a part of one"));
    }
    // In a trigger, the last two mean its rows.
    let lowercase = name.to_ascii_lowercase();
    if lowercase.starts_with("jraft_feed") || sql::is_any_of(&name, &["old", "new"]) {
        return Err(cannot_capture(&name, "its name is reserved"));
    }
    Ok((name, has_row_ids))
}

fn cannot_capture(table: &str, reason: &str) -> rusqlite::Error {
    sql_error(format!("cannot capture the changes of `{table}`: {reason}"))
}

impl Constraint {
    fn of_index(db: &impl Query, index: &str) -> Result<Self> {
        // The index of a constraint has no definition, and neither expressions nor a condition.
        let definition =
            "SELECT ifnull(max(sql), '') FROM sqlite_schema WHERE type = 'index' AND name = ?1";
        let definition: String = db.query_row(definition, [index], |row| row.get(0))?;
        let expressions = sql::indexed_expressions(&definition);

        let terms = "SELECT seqno, name, coll FROM pragma_index_xinfo(?1, 'main') WHERE key
                     ORDER BY seqno";
        let terms = db.query_all(terms, [index], |row| {
            let position: u16 = row.get(0)?;
            let sql = match row.get::<_, Option<String>>(1)? {
                Some(column) => quote(&column),
                None => format!("({})", expressions[usize::from(position)]),
            };
            Ok(Term { sql, collation: row.get(2)? })
        })?;
        Ok(Self {
            terms,
            condition: sql::condition_of(&definition)
                .map(sql::without_final_comment)
                .map(str::to_owned),
        })
    }
}
