//! The features of the schema for which a write needs more than its own execution.

use rusqlite::{Connection, Result};

use super::extensions::{self, Extensions, Forbidden};
use super::functions::DateFunctions;
use super::virtual_tables::VirtualTable;
use super::{dump, sql};

#[derive(Debug, Default)]
pub(super) struct Schema {
    pub(super) has_deferred_keys: bool,
    /// The date functions in indexes and generated columns.
    pub(super) derived_dates: DateFunctions,
    pub(super) virtual_tables: Vec<VirtualTable>,
    /// What a write outside of a migration may not use.
    pub(super) forbidden: Forbidden,
    pub(super) has_recorded_extensions: bool,
}

impl Schema {
    pub(super) fn read(db: &Connection, extensions: &Extensions) -> Result<Self> {
        let recorded = extensions::recorded(db)?;
        let mut schema = Self {
            virtual_tables: VirtualTable::list(db)?,
            forbidden: extensions.forbidden(&recorded),
            has_recorded_extensions: !recorded.is_empty(),
            ..Self::default()
        };
        for kind in ["table", "index"] {
            for definition in dump::definitions(db, kind)? {
                schema.has_deferred_keys |= sql::has_keyword(&definition, "deferred");
                for name in sql::derived_value_functions(&definition) {
                    schema.derived_dates.insert(name);
                }
            }
        }
        Ok(schema)
    }

    /// Returns whether `table` holds the index of a virtual table.
    pub(super) fn is_index_table(&self, table: &str) -> bool {
        self.virtual_tables.iter().any(|owner| owner.has_index_in(table))
    }

    /// Explains an error of a virtual table that has found itself inconsistent.
    pub(super) fn describe_stale_virtual_table(&self) -> String {
        let names: Vec<&str> = self.virtual_tables.iter().map(|table| &*table.name).collect();
        format!(
            "a full-text or R*Tree index (one of: {}) does not match its content, for example \
             because a trigger is missing; rebuild a full-text index with `INSERT INTO \
             name(name) VALUES('rebuild')`",
            names.join(", ")
        )
    }
}
