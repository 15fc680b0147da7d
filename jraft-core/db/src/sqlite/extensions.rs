//! Limits the writes to the application's SQL functions and collations that all members have, and
//! that give the same result on each.
//!
//! An *extension* is a function, a collation or a table-valued function that `prepare` adds. A
//! migration runs only once all members have the new release, so it records the deterministic ones
//! in the table `jraft_extensions`. Any other write may use only those that are recorded.
//!
//! The first builds recorded nothing, so a database without that table may have used any extension.
//! It keeps all until the migration to [`RECORDED_SINCE`], from which on it has none.
//!
//! The check reads the text of a write, because SQLite's authorizer sees neither collations nor the
//! functions in a default value. That also covers the schema, whose text was once a write.

use std::collections::BTreeSet;

use rusqlite::functions::FunctionFlags;
use rusqlite::types::Value;
use rusqlite::{Connection, Result};

use super::dump;
use super::errors::refused;
use super::functions::declare_fencing_token;
use super::sql::{self, Reference};

/// The protocol version from which a database without `jraft_extensions` has no extensions.
pub(super) const RECORDED_SINCE: u32 = 2;
/// The number of arguments of a function that takes any number.
const VARIADIC: i32 = -1;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Extension {
    /// In lower case.
    name: String,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Function { arguments: i32, is_deterministic: bool },
    Collation,
    Module,
}

impl Extension {
    /// Returns its text in `jraft_extensions`.
    fn key(&self) -> String {
        match self.kind {
            Kind::Function { arguments, .. } => format!("function {}/{arguments}", self.name),
            Kind::Collation => format!("collation {}", self.name),
            Kind::Module => format!("module {}", self.name),
        }
    }

    const fn is_deterministic(&self) -> bool {
        !matches!(self.kind, Kind::Function { is_deterministic: false, .. })
    }

    /// Returns whether an instruction may use it. `operand` is the column `p4` of `EXPLAIN`, in
    /// lower case.
    fn may_be_used_by(&self, opcode: &str, operand: &str) -> bool {
        let name = &self.name;
        match self.kind {
            Kind::Function { .. } => {
                operand.rsplit_once('(').is_some_and(|(function, _)| function == name)
            }
            // An index or a sorter lists its collations. A comparison shows the start of a name.
            Kind::Collation if operand.starts_with("k(") => operand.contains(name),
            Kind::Collation => operand.starts_with(&name[..name.floor_char_boundary(18)]),
            // The operand is only an address.
            Kind::Module => opcode == "VOpen",
        }
    }

    /// Explains why a write may not use it.
    fn refusal(&self) -> rusqlite::Error {
        let name = &self.name;
        if !self.is_deterministic() {
            return refused(&format!(
                "{name}(), which is not registered with SQLITE_DETERMINISTIC; compute the value in \
                 Rust and pass it as a parameter, or use a built-in function such as randomblob()"
            ));
        }
        let subject = match self.kind {
            Kind::Collation => format!("the collation {name}"),
            Kind::Function { .. } | Kind::Module => format!("{name}()"),
        };
        refused(&format!(
            "{subject} in a write, because it is newer than the last migration, so other members \
             may lack it; raise `VERSION`, and use it once the group has reached that version"
        ))
    }
}

/// The extensions of one connection.
#[derive(Debug)]
pub(super) struct Extensions(Vec<Extension>);

impl Extensions {
    /// Lists what `db` has beyond an unprepared connection.
    pub(super) fn of(db: &Connection) -> Result<Self> {
        let unprepared = Connection::open_in_memory()?;
        jraft_sqlite_vfs::correct_printf(&unprepared)?;
        declare_fencing_token(&unprepared)?;
        let built_in = list(&unprepared)?;
        Ok(Self(list(db)?.difference(&built_in).cloned().collect()))
    }

    /// Makes the functions that are not deterministic fail on `db`. A schema can call one that was
    /// deterministic or unknown when the schema was written.
    pub(super) fn disable_nondeterministic(&self, db: &Connection) -> Result<()> {
        for extension in &self.0 {
            if let Kind::Function { arguments, is_deterministic: false } = extension.kind {
                let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
                let owned = extension.clone();
                let name = extension.name.as_str();
                db.create_scalar_function(name, arguments, flags, move |_| -> Result<Value> {
                    Err(owned.refusal())
                })?;
            }
        }
        Ok(())
    }

    /// Returns the keys that a migration records.
    pub(super) fn keys(&self) -> BTreeSet<String> {
        self.0.iter().filter(|extension| extension.is_deterministic()).map(Extension::key).collect()
    }

    /// Returns the extensions that a write may not use, given the `recorded` keys.
    pub(super) fn forbidden(&self, recorded: &BTreeSet<String>) -> Forbidden {
        let is_allowed = |extension: &Extension| {
            extension.is_deterministic() && recorded.contains(&extension.key())
        };
        if self.0.iter().all(is_allowed) {
            return Forbidden::default();
        }
        Forbidden(
            self.0.iter().map(|extension| (extension.clone(), is_allowed(extension))).collect(),
        )
    }

    /// Returns whether an extension can affect what the write `statement` stores.
    ///
    /// Only the compiled program shows all that it calls, through triggers, views, defaults,
    /// generated columns, constraints and indexes. The format of `EXPLAIN` may change, so the tests
    /// in `divergence.rs` try each of those with every version of SQLite.
    pub(super) fn can_affect(&self, db: &Connection, statement: &str) -> Result<bool> {
        const TEMPORARY_DATABASE: i64 = 1;
        let mut explain = db.prepare(&format!("EXPLAIN {statement}"))?;
        let mut instructions = explain.raw_query();
        while let Some(instruction) = instructions.next()? {
            let opcode: String = instruction.get(1)?;
            if ["String", "String8", "Blob"].contains(&opcode.as_str()) {
                continue;
            }
            // A temporary table has no digest, and may hold the results of an extension.
            if opcode == "OpenRead" && instruction.get::<_, i64>(4)? == TEMPORARY_DATABASE {
                return Ok(true);
            }
            let operand = instruction.get_ref(5)?.as_bytes().unwrap_or_default();
            let operand = String::from_utf8_lossy(operand).to_ascii_lowercase();
            if self.0.iter().any(|extension| extension.may_be_used_by(&opcode, &operand)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether there is one that a write could use.
    pub(super) fn has_deterministic(&self) -> bool {
        self.0.iter().any(Extension::is_deterministic)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// All extensions, each with whether a write may use it. Empty if it may use all.
#[derive(Debug, Default)]
pub(super) struct Forbidden(Vec<(Extension, bool)>);

impl Forbidden {
    /// Fails if the write `statement` names a forbidden extension.
    pub(super) fn check(&self, statement: &str) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        for reference in sql::references(statement) {
            if let Some((extension, false)) = self.resolve(reference) {
                return Err(extension.refusal());
            }
        }
        Ok(())
    }

    /// Like SQLite, prefers a function with the exact number of arguments to a variadic one.
    fn resolve(&self, reference: Reference<'_>) -> Option<&(Extension, bool)> {
        let find = |name: &str, is_kind: &dyn Fn(Kind) -> bool| {
            let mut all = self.0.iter();
            all.find(|(known, _)| known.name.eq_ignore_ascii_case(name) && is_kind(known.kind))
        };
        let function = |name, count| {
            find(
                name,
                &|kind| matches!(kind, Kind::Function { arguments, .. } if arguments == count),
            )
        };
        let module = |name| find(name, &|kind| kind == Kind::Module);
        match reference {
            Reference::Collation(name) => find(name, &|kind| kind == Kind::Collation),
            Reference::Other(name) => module(name),
            Reference::Call { name, arguments } => function(name, arguments)
                .or_else(|| function(name, VARIADIC))
                .or_else(|| module(name)),
        }
    }
}

/// Returns the keys in `jraft_extensions`, which exists only if there are any.
pub(super) fn recorded(db: &Connection) -> Result<BTreeSet<String>> {
    if !dump::has_table(db, "jraft_extensions")? {
        return Ok(BTreeSet::new());
    }
    Ok(dump::strings(db, "SELECT key FROM main.jraft_extensions", [])?.into_iter().collect())
}

/// Replaces the keys in `jraft_extensions`.
pub(super) fn record(db: &Connection, keys: &BTreeSet<String>) -> Result<()> {
    db.execute_batch("DROP TABLE IF EXISTS main.jraft_extensions")?;
    if !keys.is_empty() {
        db.execute_batch("CREATE TABLE main.jraft_extensions(key TEXT PRIMARY KEY) WITHOUT ROWID")?;
    }
    for key in keys {
        db.execute("INSERT INTO main.jraft_extensions VALUES(?1)", [key])?;
    }
    Ok(())
}

fn list(db: &Connection) -> Result<BTreeSet<Extension>> {
    let mut extensions = BTreeSet::new();
    let mut add = |name: String, kind| {
        extensions.insert(Extension { name: name.to_ascii_lowercase(), kind });
    };
    db.pragma_query(None, "function_list", |row| {
        if !row.get::<_, bool>("builtin")? {
            let flags = FunctionFlags::from_bits_retain(row.get("flags")?);
            let is_deterministic = flags.contains(FunctionFlags::SQLITE_DETERMINISTIC);
            add(row.get("name")?, Kind::Function { arguments: row.get("narg")?, is_deterministic });
        }
        Ok(())
    })?;
    db.pragma_query(None, "collation_list", |row| {
        add(row.get("name")?, Kind::Collation);
        Ok(())
    })?;
    db.pragma_query(None, "module_list", |row| {
        let name: String = row.get("name")?;
        // SQLite adds these modules when they are first used.
        if !name.starts_with("pragma_") && !name.starts_with("json") {
            add(name, Kind::Module);
        }
        Ok(())
    })?;
    Ok(extensions)
}
