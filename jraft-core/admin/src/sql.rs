//! The command `sql`.

use std::fmt::Write;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use jraft_core::GroupId;
use jraft_core::admin::{SqlResult, SqlStatement, SqlTable, SqlValue};
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::output::{Failure, Output, align, align_used_columns, count_of};
use crate::progress;
use crate::script::{self, LargeScript, ReadError};
use crate::typed::parse_duration;

#[derive(clap::Args, Debug)]
pub(crate) struct SqlArgs {
    /// The statements, separated by semicolons, of at most 1,000,000 bytes [default: read them
    /// from standard input]
    #[arg(value_name = "SQL", allow_hyphen_values = true, value_parser = parse_script)]
    script: Option<String>,
    /// Read the statements from this file, or with `-` from standard input
    #[arg(long, short, conflicts_with = "script")]
    file: Option<PathBuf>,
    /// Allow the statements to write. They take effect together, or not at all
    #[arg(long)]
    write: bool,
    /// Undo the writes, and show how many rows each statement would change
    #[arg(long, requires = "write")]
    dry_run: bool,
    /// Stop the statements after this time, such as 60, 500ms or 5m. A write delays all commands
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    time_limit: Duration,
}

impl SqlArgs {
    /// Returns the file to read, or `None` for standard input.
    fn path(&self) -> Option<&Path> {
        self.file.as_deref().filter(|path| *path != Path::new("-"))
    }

    fn read_script(&self) -> Result<String, ReadError> {
        match (&self.script, self.path()) {
            (Some(script), _) => Ok(script.clone()),
            (None, Some(path)) => script::read(File::open(path)?),
            (None, None) if io::stdin().is_terminal() => Ok(String::new()),
            (None, None) => script::read(io::stdin()),
        }
    }
}

/// A script may start with a comment, but a mistyped option or a file name is no script.
fn parse_script(text: &str) -> Result<String, &'static str> {
    if text.starts_with('-') && !text.contains('\n') {
        return Err("there is no such option");
    }
    if Path::new(text).extension().is_some_and(|extension| extension == "sql")
        && !text.contains(' ')
    {
        return Err("to run a file, write `--file` before it");
    }
    Ok(text.to_owned())
}

impl Admin {
    pub(crate) async fn sql(
        &self,
        group: &GroupId,
        args: &SqlArgs,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let script = match args.read_script() {
            Ok(script) if script.trim().is_empty() => return Err(Failure::invalid(NO_SQL)),
            Ok(script) => script,
            Err(error) => return Err(self.explain_read_error(group, args.path(), &error).await),
        };
        let time_limit = args.time_limit;
        progress::animate(bar, "{spinner} running for {elapsed}");

        if args.write || self.has_host_name() {
            self.check_one_group(group).await?;
        }
        if !args.write {
            let result = self.cli.query_sql(group, &self.peers, &script, time_limit).await?;
            return Ok(output(&result, /* is_write */ false));
        }
        if args.dry_run {
            let result = self.cli.dry_run_sql(group, &self.peers, &script, time_limit).await?;
            return Ok(dry_run_output(&result));
        }
        match self.cli.write_sql(group, &self.peers, &script, time_limit).await {
            Ok(result) => Ok(output(&result, /* is_write */ true)),
            Err(error) if error.is_rejected() => Err(Failure::from(error).hint("Nothing changed.")),
            Err(error) => Err(Failure::from(error)
                .hint("Check with a query whether it took effect, before you run it again.")),
        }
    }

    async fn explain_read_error(
        &self,
        group: &GroupId,
        path: Option<&Path>,
        error: &ReadError,
    ) -> Failure {
        let source = path.map_or_else(|| "the input".into(), Path::to_string_lossy);
        let failure = Failure::invalid(format!("cannot read {source}: {error}"));
        let ReadError::TooLarge(encoding) = error else { return failure };
        let script = LargeScript { peers: &self.peers, group, path, encoding };
        let mut ways = vec![script.describe_split()];
        if !self.selects_shards().await.unwrap_or(false) {
            ways.push(script.describe_bulk_load());
        }
        failure.hint(ways.join("\n\n"))
    }
}

fn output(result: &SqlResult, is_write: bool) -> Output {
    let mut sections: Vec<String> = result.tables.iter().map(format_table).collect();
    if is_write {
        sections.push(format!("changed {}", count_of(result.changes as usize, "row")));
    }
    let tables: Vec<Value> = result.tables.iter().map(table_to_json).collect();
    Output::new(sections.join("\n\n"), json!({ "tables": tables, "changes": result.changes }))
}

fn dry_run_output(result: &SqlResult) -> Output {
    let indirect_total = result.indirect_changes.unwrap_or_default();
    let row = |number: String, changes: u64, indirect: u64, text: String| {
        let indirect = if indirect_total == 0 { String::new() } else { indirect.to_string() };
        [number, changes.to_string(), indirect, text]
    };
    let mut rows = vec![["NUMBER", "ROWS", "INDIRECT", "STATEMENT"].map(str::to_owned)];
    let mut unlisted = result.changes;
    let mut unlisted_indirect = indirect_total;
    for SqlStatement { number, text, changes, indirect_changes, .. } in &result.statements {
        let text = escape_controls(&text.split_whitespace().collect::<Vec<_>>().join(" "));
        rows.push(row(number.to_string(), *changes, *indirect_changes, text));
        unlisted = unlisted.saturating_sub(*changes);
        unlisted_indirect = unlisted_indirect.saturating_sub(*indirect_changes);
    }
    if unlisted > 0 || unlisted_indirect > 0 {
        rows.push(row(
            String::new(),
            unlisted,
            unlisted_indirect,
            "(the later statements)".to_owned(),
        ));
    }

    let mut output = output(result, /* is_write */ false);
    let mut total = format!("would change {}", count_of(result.changes as usize, "row"));
    if indirect_total > 0 {
        total +=
            &format!(", and {indirect_total} through foreign keys, triggers or virtual tables");
    }
    total += "; nothing changed";
    let lines = if rows.len() > 1 { align_used_columns(rows, |column| column < 3) } else { vec![] };
    let table = lines.join("\n");
    let sections = [output.text, table, total].into_iter().filter(|section| !section.is_empty());
    output.text = sections.collect::<Vec<_>>().join("\n\n");
    output.json["statements"] = json!(result.statements);
    output.json["indirect_changes"] = indirect_total.into();
    output.json["dry_run"] = true.into();
    output
}

fn format_table(table: &SqlTable) -> String {
    let header: Vec<String> = table.columns.iter().map(|name| escape_controls(name)).collect();
    let mut rows = vec![header];
    rows.extend(table.rows.iter().map(|row| row.iter().map(format_value).collect()));
    let is_number = |column: usize| {
        let mut values = table.rows.iter().filter_map(|row| row.get(column));
        values.any(|value| matches!(value, SqlValue::Integer(_) | SqlValue::Real(_)))
    };
    let is_number: Vec<bool> = (0..table.columns.len()).map(is_number).collect();
    let lines = align(&rows, |column| is_number.get(column) == Some(&true));
    format!("{}\n({})", lines.join("\n"), count_of(table.rows.len(), "row"))
}

pub(crate) fn format_value(value: &SqlValue) -> String {
    match value {
        SqlValue::Null => "NULL".to_owned(),
        SqlValue::Integer(number) => number.to_string(),
        SqlValue::Real(number) => format!("{number:?}"),
        SqlValue::Text(text) => escape_controls(text),
        SqlValue::Blob(blob) => format!("x'{}'", hex(blob)),
    }
}

/// Keeps a stored text from breaking the table, or from controlling the operator's terminal.
pub(crate) fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

fn table_to_json(table: &SqlTable) -> Value {
    let row_to_json = |row: &Vec<SqlValue>| row.iter().map(value_to_json).collect();
    let rows: Vec<Value> = table.rows.iter().map(row_to_json).collect();
    json!({ "columns": table.columns, "rows": rows })
}

pub(crate) fn value_to_json(value: &SqlValue) -> Value {
    match value {
        SqlValue::Blob(blob) => json!({ "hex": hex(blob) }),
        // JSON has no infinity.
        SqlValue::Real(number) if number.is_infinite() => json!({ "real": number.to_string() }),
        value => json!(value),
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        write!(text, "{byte:02x}").expect("a string accepts all writes");
    }
    text
}

const NO_SQL: &str = "there is no SQL: pass it as an argument, with `--file`, or in a pipe";

pub(crate) const HELP: &str = "\
Query or correct the SQLite database of a group or a shard

Queries are linearizable, and those of one script see the same data:

  jraft-admin $PEERS -g notes sql 'SELECT id, text FROM notes LIMIT 10'
  jraft-admin $PEERS -g 3 sql --json 'SELECT count(*) FROM notes'    # shard 3 of a cluster

With --write, the script runs like one command of the application. It takes effect on all members
or on none, and the leader logs your address and the name in your certificate, but not the script:

  jraft-admin $PEERS -g notes sql --write \"UPDATE notes SET text = '' WHERE id = 7\"
  jraft-admin $PEERS -g notes sql --write --time-limit 5m 'REINDEX notes_by_day'
  jraft-admin $PEERS -g notes sql --write --file fix.sql
  jraft-admin $PEERS -g notes sql --write --file fix.sql --dry-run   # counts the rows, and undoes it

A write bypasses the checks in the application's code, and in a cluster, the choice of a shard by
key. It is accepted even while the disks are almost full. The exit status is 0 if it has taken
effect, 1 if nothing has changed, and 3 if that is unknown.

A script may have 1,000,000 bytes. For a larger one, the error shows how to load it through a backup.
A file is in UTF-8, or in UTF-16 with a byte order mark. It can be the output of `.dump` in sqlite3,
unless that has virtual tables. A script with a BEGIN but no COMMIT is rejected as incomplete.

With TLS, this command needs an admin certificate. The option `disable_sql` turns it off. A result
may have about 1 MiB, or 63 KiB for a write. In JSON, a blob is {\"hex\": \"00ff\"}.";
