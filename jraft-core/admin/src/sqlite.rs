//! The commands that convert between SQLite files and backups. They contact no process.

use std::io;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use indicatif::ProgressBar;
use jraft_core::{RaftError, Status};
use jraft_db::sqlite::{FileOptions, backup_to_file, file_to_backup};
use serde_json::json;

use crate::admin::Admin;
use crate::output::{Failure, Output};
use crate::paths::{absolute, local_path};
use crate::place::{Place, place};
use crate::progress;

const PROGRESS_TEMPLATE: &str = "{spinner} {msg} {bar:30} {bytes}/{total_bytes}, {elapsed}";

#[derive(Subcommand, Debug)]
pub(crate) enum SqliteCommand {
    /// Convert an SQLite file to a backup, from which a new group can start
    #[command(long_about = SQLITE_TO_BACKUP)]
    SqliteToBackup {
        /// The SQLite file. It is not changed
        #[arg(value_parser = local_path())]
        file: PathBuf,
        /// The directory to create
        #[arg(value_parser = local_path())]
        backup: PathBuf,
        /// The number of the application's migrations that the file already has
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        app_version: u32,
    },
    /// Convert the backup of a group or of one shard to an ordinary SQLite file
    #[command(long_about = BACKUP_TO_SQLITE)]
    BackupToSqlite {
        /// The backup of a group, or `shard-N` in the backup of a cluster. A directory, or
        /// s3://BUCKET/PREFIX
        #[arg(value_parser = place())]
        backup: Place,
        /// The SQLite file to create
        #[arg(value_parser = local_path())]
        file: PathBuf,
    },
}

impl SqliteCommand {
    pub(crate) async fn run(&self, admin: &Admin, bar: &ProgressBar) -> Result<Output, Failure> {
        match self {
            Self::SqliteToBackup { file, backup, app_version } => {
                file_to_backup(file, backup, *app_version, &show_progress(bar)).map_err(failure)?;
                let hint = "Copy it to each member, and start them all with `recover_from`.";
                Ok(Output { hint: Some(hint.to_owned()), ..created(backup, *app_version) })
            }
            Self::BackupToSqlite { backup, file } => {
                let convert = async |dir: &Path| {
                    let app_version = backup_to_file(dir, file, &show_progress(bar));
                    Ok(created(file, app_version.map_err(failure)?))
                };
                admin.read_backup(backup, bar, convert).await
            }
        }
    }
}

/// Starts to draw `bar`, and returns the options that update it.
fn show_progress(bar: &ProgressBar) -> FileOptions {
    bar.set_message("verifying");
    // The verification reports no progress.
    progress::animate(bar, PROGRESS_TEMPLATE);
    let bar = bar.clone();
    FileOptions::default().on_progress(move |bytes, total| {
        bar.set_message("copying");
        bar.set_length(total);
        bar.set_position(bytes);
    })
}

fn created(path: &Path, app_version: u32) -> Output {
    let path = absolute(path);
    let text = format!("created {path} with application version {app_version}");
    Output::new(text, json!({ "path": path, "app_version": app_version }))
}

fn failure(error: io::Error) -> Failure {
    let code = match error.kind() {
        io::ErrorKind::InvalidInput => RaftError::EINVAL,
        io::ErrorKind::NotFound => RaftError::ENOENT,
        io::ErrorKind::AlreadyExists => RaftError::EEXISTS,
        _ => RaftError::UNKNOWN,
    };
    Failure::rejected(Status::new(code, error.to_string()))
}

const SQLITE_TO_BACKUP: &str = "\
Convert an SQLite file to a backup, from which a new group can start

Use this to move the database of an existing program into a `StoredApp` on SQLite:

  1. Stop the program's writes. The file may be in use, but later writes are not in the backup.
  2. jraft-admin sqlite-to-backup notes.sqlite initial --app-version 3
  3. Copy the directory `initial` to each member.
  4. Start each member with an empty data directory, and with `recover_from(\"initial\")`.
  5. Once the group has a leader, remove `recover_from`.

With --app-version 3, the group skips the migrations 1 to 3 of `StoredApp::migrate`, and runs the
later ones. If migration 1 creates the schema that the file has, the version is 1.

The file is rejected if it is corrupt, violates a foreign key, or uses the row ID
9223372036854775807. Its virtual tables must be of FTS5 or R*Tree, and only the names of a change feed
may start with `jraft_`. It is also rejected if writes to a table would fail afterwards, for example because a
foreign key names a dropped table, or because a default uses the local time zone. If the application
has its own SQL functions, call `jraft_db::sqlite::file_to_backup` from Rust instead.";

const BACKUP_TO_SQLITE: &str = "\
Convert the backup of a group or of one shard to an ordinary SQLite file

Use this to analyze the data with other tools, or to stop using replication. For a group:

  jraft-admin $PEERS backup monday
  jraft-admin backup-to-sqlite monday notes.sqlite
  sqlite3 notes.sqlite .tables

A cluster has one database per shard:

  jraft-admin $PEERS cluster backup monday
  jraft-admin backup-to-sqlite monday/shard-0 shard-0.sqlite

The command verifies the backup's checksums, and never overwrites a file. It prints the application
version, which `sqlite-to-backup` needs for the way back. If the schema uses the application's own
SQL functions, call `jraft_db::sqlite::backup_to_file` from Rust instead.";
