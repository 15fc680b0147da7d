//! Data in a newer format is refused by name, and stays as it is for the build that wrote it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use jraft_core::backup;
use jraft_core::snapshot::{FileChecksum, TABLE_NAME, encode_table};
use jraft_db::sqlite::rusqlite::Connection;
use jraft_tests::sources;
use serde_json::Value;

use super::case::{Case, Cases};
use super::read_json;
use super::subject::deployment::Deployment;

fn case(deployment: Deployment, name: &str) -> Case {
    Cases::unpack("00c3e06d", deployment).get(name)
}

/// Returns the files below `dir` that hold data. SQLite rebuilds its index of the write-ahead log,
/// and the store creates its file for checkpoints before it can read the format.
fn contents_of(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = sources::files(dir);
    let without_data = ["LOCK", "state.sqlite-shm", "state.sqlite-checkpoint"];
    files.retain(|path| !without_data.iter().any(|name| path.ends_with(name)));
    let read = |path: PathBuf| (path.clone(), fs::read(dir.join(path)).unwrap());
    files.into_iter().map(read).filter(|(_, bytes)| !bytes.is_empty()).collect()
}

/// Checks that `error` names `format`, and does not advise giving the data up.
#[track_caller]
fn assert_names(error: &dyn std::fmt::Display, format: &str) {
    let message = error.to_string();
    assert!(
        message.contains(&format!("{format}, but this build of jraft reads only")),
        "{message}"
    );
    for advice in ["corrupt", "Delete", "aside", "not a complete"] {
        assert!(!message.contains(advice), "{message}");
    }
}

/// Checks that a start fails because of `format`, and changes nothing below `dir`.
#[track_caller]
fn assert_refused(mut case: Case, dir: &str, format: &str) {
    let dir = case.path(dir);
    let before = contents_of(&dir);
    assert_names(&case.start(&[0]).unwrap_err(), format);
    assert!(contents_of(&dir) == before);
}

fn newest_snapshot(case: &Case) -> PathBuf {
    let snapshots = case.path("data/0/snapshot");
    let table = sources::files(&snapshots).into_iter().rfind(|path| path.ends_with(TABLE_NAME));
    snapshots.join(table.unwrap().parent().unwrap())
}

/// Changes the first file of a snapshot or a backup whose name ends with `name`, and its checksum.
fn edit_snapshot(case: &Case, dir: &Path, name: &str, edit: impl FnOnce(&mut Vec<u8>)) {
    let mut table = case.world.block_on(backup::read_table(&case.runtime(), dir)).unwrap();
    let file = table.files.iter_mut().find(|file| file.name.ends_with(name)).unwrap();
    let mut bytes = fs::read(dir.join(&file.name)).unwrap();
    edit(&mut bytes);
    file.size_and_crc = Some(FileChecksum::from_reader(&bytes[..]).unwrap());
    fs::write(dir.join(&file.name), bytes).unwrap();
    fs::write(dir.join(TABLE_NAME), encode_table(&table).unwrap()).unwrap();
}

#[test]
fn data_directory() {
    let case = case(Deployment::Many, "killed");
    fs::write(case.path("data/0/FORMAT"), "jraft data directory, format 4, other fields\n")
        .unwrap();
    assert_refused(case, "data/0", "the data directory has format 4");
}

#[test]
fn file_of_machine() {
    let case = case(Deployment::AppCluster, "stopped");
    fs::write(case.path("data/0/machine.json"), r#"{"format": 2, "other": []}"#).unwrap();
    assert_refused(case, "data/0", "the file of a machine has format 2");
}

#[test]
fn files_of_snapshot() {
    for (file, version, format) in [
        ("jraft.app", 7, "the library state has format 7"),
        ("state", 3, "the state of an `App` has format 3"),
    ] {
        let case = case(Deployment::App, "stopped");
        edit_snapshot(&case, &newest_snapshot(&case), file, |bytes| bytes[0] = version);
        assert_refused(case, "data/0/snapshot", format);
    }
}

/// With a44bd61a, a `StateMachine` could keep its state in a database, and save only checkpoints.
#[test]
fn checkpoint_of_state_machine_is_not_loaded_as_snapshot() {
    let mut case = Cases::unpack("a44bd61a", Deployment::Raw).get("stopped");
    let snapshot = newest_snapshot(&case);
    let mut table = case.world.block_on(backup::read_table(&case.runtime(), &snapshot)).unwrap();
    let position = [0; 32];
    table.files.truncate(1);
    table.files[0].name = "jraft.checkpoint".to_owned();
    table.files[0].size_and_crc = Some(FileChecksum::from_reader(&position[..]).unwrap());
    fs::remove_dir_all(&snapshot).unwrap();
    let checkpoint = snapshot.with_file_name(format!("checkpoint_{}", table.last.id.index));
    fs::create_dir(&checkpoint).unwrap();
    fs::write(checkpoint.join("jraft.checkpoint"), position).unwrap();
    fs::write(checkpoint.join(TABLE_NAME), encode_table(&table).unwrap()).unwrap();

    let error = case.start(&[0]).unwrap_err().to_string();
    assert!(error.contains("which this build cannot resume from"), "{error}");
}

#[test]
fn sqlite_database() {
    for (edit, format) in [
        (
            "UPDATE jraft_header SET value = unhex('03' || substr(hex(value), 3)) WHERE id = 0",
            "the header of the database has format 3",
        ),
        (
            // A start would otherwise rebuild the indexes of another version of SQLite.
            "REPLACE INTO jraft_header VALUES(1, '4.0.0'), (2, 4)",
            "the SQLite database has format 4",
        ),
    ] {
        let case = case(Deployment::Sqlite, "stopped");
        let dir = "data/0/database/groups/sqlite";
        Connection::open(case.path(dir).join("state.sqlite")).unwrap().execute(edit, []).unwrap();
        assert_refused(case, dir, format);
    }
}

#[test]
fn export_in_backup() {
    for (deployment, format) in [
        (Deployment::Rows, "the export of rows has format 2"),
        (Deployment::Sqlite, "the export of SQLite has format 2"),
    ] {
        let case = case(deployment, "backup");
        edit_snapshot(
            &case,
            &case.path("backup").join(deployment.groups()[0]),
            "database",
            |bytes| {
                let line_end = bytes.iter().position(|byte| *byte == b'\n').unwrap();
                bytes[line_end - 1] = b'2';
            },
        );
        assert_refused(case, "backup", format);
    }
}

#[test]
fn cluster_is_not_created_from_backup_of_newer_protocol() {
    let mut cluster = case(Deployment::AppCluster, "backup");
    let path = cluster.path("backup/manifest.json");
    let mut manifest: Value = read_json(&path);
    manifest["protocol_version"] = 99.into();
    fs::write(path, manifest.to_string()).unwrap();
    let error = cluster.start(&[0, 1, 2]).unwrap_err().to_string();
    assert!(error.starts_with("the backup uses protocol version 99 of jraft, but"), "{error}");
}

#[test]
fn manifests() {
    let newer = r#"{"format": 2, "other": []}"#;
    let group = case(Deployment::App, "backup");
    fs::write(group.path("backup/app/jraft.manifest.json"), newer).unwrap();
    let result = group.world.block_on(backup::describe(&group.runtime(), group.path("backup/app")));
    assert_names(&result.unwrap_err(), "the manifest of a group's backup has format 2");

    let cluster = case(Deployment::AppCluster, "backup");
    fs::write(cluster.path("backup/manifest.json"), newer).unwrap();
    assert_refused(cluster, "backup", "the manifest of a cluster's backup has format 2");
}
