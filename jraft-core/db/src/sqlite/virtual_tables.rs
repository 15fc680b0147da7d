//! The supported kinds of virtual tables, and how the hash check compares them.
//!
//! Such a table keeps its data in ordinary tables, which a snapshot copies exactly. But the layout
//! of its index is up to the module, and differs between versions of SQLite. The hash check
//! therefore compares what the index means instead of its bytes.

use std::io::{self, Write};

use rusqlite::{Connection, Result};

use super::dump::{self, quote};
use super::errors::io_error;
use super::sql;

/// The modules that keep all their data in ordinary tables, or have none.
pub(super) const MODULES: [&str; 4] = ["fts5", "fts5vocab", "rtree", "rtree_i32"];

#[derive(Debug)]
pub(super) struct VirtualTable {
    pub(super) name: String,
    /// In lower case.
    pub(super) module: String,
}

impl VirtualTable {
    pub(super) fn list(db: &Connection) -> Result<Vec<Self>> {
        let from_definition = |(name, definition): (String, String)| {
            let module = sql::module_of(&definition).unwrap_or_default().to_ascii_lowercase();
            Self { name, module }
        };
        Ok(dump::virtual_tables(db)?.into_iter().map(from_definition).collect())
    }

    /// Returns whether `table` holds a part of the index.
    pub(super) fn has_index_in(&self, table: &str) -> bool {
        let suffix = table.strip_prefix(&self.name).unwrap_or_default();
        match self.module.as_str() {
            "fts5" => ["_data", "_idx"].contains(&suffix),
            "rtree" | "rtree_i32" => ["_node", "_parent", "_rowid"].contains(&suffix),
            _ => false,
        }
    }

    /// Returns whether `table` holds the settings of this full-text index.
    pub(super) fn has_settings_in(&self, table: &str) -> bool {
        self.module == "fts5" && table.strip_prefix(&self.name) == Some("_config")
    }

    /// Writes the content of the index.
    fn write_content(&self, db: &Connection, output: &mut dyn Write) -> io::Result<()> {
        let name = quote(&self.name);
        match self.module.as_str() {
            "fts5" => {
                let create = format!(
                    "CREATE VIRTUAL TABLE temp.jraft_words USING fts5vocab(main, {name}, instance)"
                );
                db.execute_batch(&create).map_err(io_error)?;
                let result = dump::write_rows(db, "SELECT * FROM temp.jraft_words", output);
                db.execute_batch("DROP TABLE temp.jraft_words").map_err(io_error).and(result)
            }
            // Versions of SQLite round the coordinates differently, so those are omitted.
            "rtree" | "rtree_i32" => {
                let table = format!("{}_rowid", self.name);
                let query = "SELECT name FROM pragma_table_info(?1) WHERE name != 'nodeno'";
                let columns = dump::strings(db, query, [&table]).map_err(io_error)?.join(",");
                let query = format!("SELECT {columns} FROM {} ORDER BY rowid", quote(&table));
                dump::write_rows(db, &query, output)
            }
            _ => Ok(()),
        }
    }
}

/// Writes an export in which the index of each virtual table is replaced by its content.
pub(super) fn export_for_hash(db: &Connection, output: &mut dyn Write) -> io::Result<()> {
    let tables = VirtualTable::list(db).map_err(io_error)?;
    let is_index = |name: &str| tables.iter().any(|table| table.has_index_in(name));
    dump::export_except(db, &is_index, output)?;
    tables.iter().try_for_each(|table| table.write_content(db, output))
}
