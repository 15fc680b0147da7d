//! Generates the triggers that copy the changes of a table to `jraft_feed`.
//!
//! `REPLACE` deletes rows without a trigger. Before an insert or an update, the rows with which it
//! conflicts are therefore saved. Afterwards, those that are gone count as deleted. A statement
//! that ignores the conflict leaves saved rows behind, which the next conflict removes.
//!
//! The test `mirror_stays_equal_under_random_writes` checks this.

use super::change::Kind;
use super::table::{Constraint, Table, Term};
use crate::sqlite::dump::quote;

/// Removes the changes that the feed need not keep. The one before them stays, because a cursor can
/// name it.
pub(super) const TRIM: &str = "DELETE FROM jraft_feed WHERE sequence <
    (SELECT max(sequence) FROM jraft_feed) - (SELECT max(keep) FROM jraft_feed_layouts)";

/// Returns the start of the names of the triggers for a layout, and the name of its saved rows.
pub(super) fn name_of(layout: i64) -> String {
    format!("jraft_feed_{layout}")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Insert,
    Update,
}

impl Write {
    const fn keyword(self) -> &'static str {
        match self {
            Self::Insert => "insert",
            Self::Update => "update",
        }
    }
}

pub(super) struct Triggers<'a> {
    table: &'a Table,
    layout: i64,
    /// The quoted name of the table.
    source: String,
    /// The name of the table with the saved rows.
    saved: String,
}

impl<'a> Triggers<'a> {
    pub(super) fn new(table: &'a Table, layout: i64) -> Self {
        Self { table, layout, source: quote(&table.name), saved: name_of(layout) }
    }

    /// Returns the statements for the triggers that must run directly before a row is written.
    pub(super) fn before_write(&self) -> [String; 5] {
        let keys = numbered("key", self.table.key().len());
        let create_table =
            format!("CREATE TABLE {}({keys}, {})", self.saved, self.feed_columns("old"));
        // A saved row that leaves its key in another way must not count as replaced.
        let forget =
            format!("DELETE FROM {} WHERE {}", self.saved, self.is_saved_key(&self.key("old")));
        let has_new_key = format!("WHEN NOT {}", self.same_key(&self.key("old"), &self.key("new")));
        [
            create_table,
            self.save_conflicts(Write::Insert),
            self.save_conflicts(Write::Update),
            self.trigger("forget_deleted", "BEFORE delete", "", &[&forget]),
            self.trigger("forget_moved", "BEFORE update", &has_new_key, &[&forget]),
        ]
    }

    /// Returns the statements for the triggers that must run directly after it, in the order of
    /// their creation. SQLite runs them in the opposite order.
    pub(super) fn after_write(&self) -> [String; 6] {
        let source = &self.source;
        let old = self.values("old");
        let insert = self.add_to_feed(Kind::Insert, &self.values("new"), "");
        // The action of a foreign key may already have updated the row again.
        let at_new_key = self.same_key(&self.key(source), &self.key("new"));
        let update = self.add_to_feed(
            Kind::Update,
            &format!("{old}, {}", self.values(source)),
            &format!("FROM {source} WHERE {at_new_key}"),
        );
        let delete = self.add_to_feed(Kind::Delete, &old, "");
        [
            self.trigger("insert", "AFTER insert", "", &[&insert, TRIM]),
            self.trigger("update", "AFTER update", "", &[&update, TRIM]),
            self.trigger("delete", "AFTER delete", "", &[&delete, TRIM]),
            self.report_replaced_before_delete(),
            self.report_replaced(Write::Insert),
            self.report_replaced(Write::Update),
        ]
    }

    fn save_conflicts(&self, write: Write) -> String {
        let Self { source, saved, .. } = self;
        let row = format!("{}, {}", self.key(source).join(", "), self.values(source));
        let mut has_conflict = Vec::new();
        let mut conflicts = Vec::new();
        for constraint in &self.table.constraints {
            let rows =
                format!("FROM {source} WHERE {}", self.conflicts_with_new(constraint, write));
            has_conflict.push(format!("EXISTS(SELECT 1 {rows})"));
            conflicts.push(format!("SELECT {row} {rows}"));
        }
        self.trigger(
            &format!("conflicts_of_{}", write.keyword()),
            &format!("BEFORE {}", write.keyword()),
            &format!("WHEN {}", has_conflict.join(" OR ")),
            &[
                &format!("DELETE FROM {saved} WHERE {}", self.saved_row_exists()),
                &format!("INSERT INTO {saved} {}", conflicts.join(" UNION ")),
            ],
        )
    }

    /// Returns a condition that holds for at least the rows that `write` would have to replace.
    fn conflicts_with_new(&self, constraint: &Constraint, write: Write) -> String {
        let equals_new = |term| equals(term, &term.sql, &self.value_in_new_row(term, constraint));
        let mut conditions: Vec<_> = constraint.terms.iter().map(equals_new).collect();
        conditions.extend(constraint.condition.iter().map(|condition| format!("({condition})")));
        if write == Write::Update {
            let is_updated_row = self.same_key(&self.key(&self.source), &self.key("old"));
            conditions.push(format!("NOT {is_updated_row}"));
        }
        conditions.join(" AND ")
    }

    /// Returns the value that `term` has for the row that is about to be written.
    fn value_in_new_row(&self, term: &Term, constraint: &Constraint) -> String {
        let mut columns = Vec::new();
        for column in &self.table.columns {
            let name = quote(&column.name);
            let value = match &column.replacement_for_null {
                Some(default) => format!("ifnull(new.{name}, {default})"),
                None => format!("new.{name}"),
            };
            if name == term.sql {
                return value;
            }
            columns.push(format!("{value} AS {name}"));
        }
        let is_row_id = !term.sql.starts_with('(');
        if is_row_id {
            return format!("new.{}", term.sql);
        }
        // The expression of a partial index may fail for other rows.
        let condition = constraint.condition.as_deref().unwrap_or("1");
        let row = format!("(SELECT {}) AS {}", columns.join(", "), self.source);
        format!("(SELECT {} FROM {row} WHERE {condition})", term.sql)
    }

    fn report_replaced(&self, write: Write) -> String {
        let saved = &self.saved;
        let columns = self.feed_columns("old");
        let is_gone = format!("NOT {}", self.saved_row_exists());
        let is_at_new_key = self.is_saved_key(&self.key("new"));
        let mut is_replaced = format!("({is_gone} OR {is_at_new_key})");
        let mut refresh = None;
        if write == Write::Update {
            is_replaced += &format!(" AND NOT {}", self.is_saved_key(&self.key("old")));
            // The action of a foreign key can update a row that is about to be replaced.
            let values = self.values("new");
            refresh =
                Some(format!("UPDATE {saved} SET ({columns}) = ({values}) WHERE {is_at_new_key}"));
        }
        let replaced = format!("FROM {saved} WHERE {is_replaced} ORDER BY rowid");
        let report = self.add_to_feed(Kind::Delete, &columns, &replaced);
        let forget = format!("DELETE FROM {saved} WHERE {is_replaced} OR {is_gone}");
        let statements = [&*report, &forget].into_iter().chain(refresh.as_deref());
        self.trigger(
            &format!("replaced_by_{}", write.keyword()),
            &format!("AFTER {}", write.keyword()),
            &format!("WHEN EXISTS(SELECT 1 FROM {saved})"),
            &Vec::from_iter(statements),
        )
    }

    /// The action of a foreign key can delete the row whose update has replaced another.
    fn report_replaced_before_delete(&self) -> String {
        let saved = &self.saved;
        let gone = format!("FROM {saved} WHERE NOT {}", self.saved_row_exists());
        self.trigger(
            "replaced_before_delete",
            "AFTER delete",
            &format!("WHEN EXISTS(SELECT 1 FROM {saved})"),
            &[
                &self.add_to_feed(Kind::Delete, &self.feed_columns("old"), &gone),
                &format!("DELETE {gone}"),
            ],
        )
    }

    fn trigger(&self, name: &str, event: &str, condition: &str, statements: &[&str]) -> String {
        let Self { source, saved, .. } = self;
        let body = statements.join(";\n");
        format!("CREATE TRIGGER {saved}_{name} {event} ON {source} {condition} BEGIN\n{body};\nEND")
    }

    /// Returns the statement that adds a change for each row of the clause `from`, or else one.
    fn add_to_feed(&self, kind: Kind, values: &str, from: &str) -> String {
        let columns = match kind {
            Kind::Insert => self.feed_columns("new"),
            Kind::Update => format!("{}, {}", self.feed_columns("old"), self.feed_columns("new")),
            Kind::Delete | Kind::Reset => self.feed_columns("old"),
        };
        format!(
            "INSERT INTO jraft_feed(token, layout, kind, {columns}) \
             SELECT random(), {}, {}, {values} {from}",
            self.layout, kind as i64
        )
    }

    fn saved_row_exists(&self) -> String {
        let is_same = self.is_saved_key(&self.key(&self.source));
        format!("EXISTS(SELECT 1 FROM {} WHERE {is_same})", self.source)
    }

    fn is_saved_key(&self, key: &[String]) -> String {
        let column = |position| format!("{}.key_{position}", self.saved);
        self.same_key(key, &Vec::from_iter((0..key.len()).map(column)))
    }

    fn same_key(&self, left: &[String], right: &[String]) -> String {
        let pairs = self.table.key().iter().zip(left.iter().zip(right));
        let conditions: Vec<_> =
            pairs.map(|(term, (left, right))| equals(term, left, right)).collect();
        format!("({})", conditions.join(" AND "))
    }

    /// Returns the key of `row`, which is `old`, `new` or the table.
    fn key(&self, row: &str) -> Vec<String> {
        self.table.key().iter().map(|term| format!("{row}.{}", term.sql)).collect()
    }

    fn values(&self, row: &str) -> String {
        let columns = self.table.columns.iter();
        Vec::from_iter(columns.map(|column| format!("{row}.{}", quote(&column.name)))).join(", ")
    }

    fn feed_columns(&self, prefix: &str) -> String {
        numbered(prefix, self.table.columns.len())
    }
}

/// Compares two values as the index does that has `term`.
fn equals(term: &Term, left: &str, right: &str) -> String {
    format!("{left} COLLATE {} = {right}", quote(&term.collation))
}

fn numbered(prefix: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|position| format!("{prefix}_{position}"))).join(", ")
}
