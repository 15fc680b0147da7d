//! Opens every case of every archive, compares all its data, and writes to it.

use std::path::Path;
use std::sync::Arc;

use jraft_core::backup::{self, BackupKind, Description};
use jraft_tests::programs::root;
use jraft_tests::sources;
use serde_json::Value;

use super::case::{Case, Cases, UPGRADE_TIME};
use super::read_json;
use super::subject::deployment::Deployment;

/// The cases that each deployment has in every archive.
const REQUIRED_CASES: [&str; 7] = [
    "stopped",
    "killed",
    "killed-without-snapshot",
    "restored",
    "backup",
    "backup-of-stopped",
    "backup-of-killed",
];

macro_rules! tests {
    ($($name:ident: $deployment:ident,)+) => {$(
        #[test]
        fn $name() {
            check_all_cases(Deployment::$deployment);
        }
    )+};
}

tests! {
    app_opens_whole: App,
    state_machine_opens_whole: Raw,
    rows_open_whole: Rows,
    sqlite_opens_whole: Sqlite,
    many_groups_open_whole: Many,
    cluster_of_apps_opens_whole: AppCluster,
    cluster_of_rows_opens_whole: RowsCluster,
    cluster_of_sqlite_opens_whole: SqliteCluster,
}

/// A killed member has stored its writes, so only a power loss makes it replay their recordings.
#[test]
fn sqlite_is_rebuilt_from_old_log() {
    for commit in commits() {
        let case = Cases::unpack(&commit, Deployment::Sqlite).get("killed-without-snapshot");
        for member in 0..3 {
            let data = case.path(format!("data/{member}"));
            assert!(!data.join("snapshot").exists());
            std::fs::remove_dir_all(data.join("database")).unwrap();
        }
        check(case, "killed-without-snapshot");
    }
}

fn commits() -> Vec<String> {
    let files = sources::files(&root().join("tests/releases"));
    let commits: Vec<_> =
        files.iter().filter_map(|path| path.to_str()?.strip_suffix(".tar.xz")).collect();
    assert!(commits.contains(&"a44bd61a") && commits.contains(&"00c3e06d"), "{commits:?}");
    commits.into_iter().map(str::to_owned).collect()
}

fn check_all_cases(deployment: Deployment) {
    for commit in commits() {
        let cases = Cases::unpack(&commit, deployment);
        let names = cases.names();
        assert!(REQUIRED_CASES.iter().all(|case| names.iter().any(|name| name == case)));
        for name in names {
            println!("{commit}: {deployment:?}: {name}");
            check(cases.get(&name), &name);
        }
    }
}

fn check(mut case: Case, name: &str) {
    let machine_file = case.path("data/0/machine.json");
    let old_machine: Option<Value> = machine_file.exists().then(|| read_json(&machine_file));
    if case.is_backup() {
        check_description(&case, name);
        case.start(&[0, 1, 2]).unwrap();
        case.verify();
    } else {
        // While a member is down, the group must work in its old formats.
        case.start(&[0, 1]).unwrap();
        case.verify();
        case.write();
        case.start(&[2]).unwrap();
    }
    case.world.wait(UPGRADE_TIME);
    case.write();
    check_manifests(&case);

    case.stop();
    case.start(&[0, 1, 2]).unwrap();
    case.verify();
    case.stop();
    if let Some(old) = old_machine {
        assert_has_all_fields(&read_json(&machine_file), &old, "machine.json");
    }
}

/// Verifies the backup, and checks what it says about itself.
fn check_description(case: &Case, name: &str) {
    let backup = case.path("backup");
    if case.deployment.is_cluster() {
        let info = case.world.block_on(case.admin().verify_backup(&backup)).unwrap();
        assert_describes(&info.description, &backup.join("manifest.json"), name);
    }
    for group in case.deployment.groups() {
        let dir = backup.join(group);
        case.world.block_on(backup::verify(&case.runtime(), &dir, Arc::new(drop))).unwrap();
        let description = case.world.block_on(backup::describe(&case.runtime(), &dir)).unwrap();
        let manifest = dir.join("jraft.manifest.json");
        assert_eq!(description.is_some(), manifest.exists());
        if let Some(description) = description {
            assert_describes(&description, &manifest, name);
        }
    }
}

fn assert_describes(description: &Description, manifest: &Path, case: &str) {
    let json: Value = read_json(manifest);
    let kind = match case {
        _ if json.get("kind").is_none() => BackupKind::Unknown,
        "backup" => BackupKind::OneInstant,
        "backup-without-quorum" => BackupKind::WithoutQuorum,
        _ => BackupKind::Stopped,
    };
    assert_eq!(description.kind, kind);
    assert_eq!(description.taken_at, json["taken_at"].as_str().unwrap_or_default());
    assert_eq!(description.app_version.map(u64::from), json["app_version"].as_u64());
}

/// Compares the manifests of the case with those of a new backup.
fn check_manifests(case: &Case) {
    let old = case.path("backup");
    if !old.exists() {
        return;
    }
    let new = case.back_up();
    for path in sources::files(&old) {
        let name = path.to_str().unwrap();
        if name.ends_with("manifest.json") {
            assert_has_all_fields(
                &read_json(&new.path().join(name)),
                &read_json(&old.join(name)),
                name,
            );
        }
    }
}

/// serde skips an unknown field of a JSON file, so only this notices that a field was dropped.
fn assert_has_all_fields(new: &Value, old: &Value, path: &str) {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            for (field, old) in old {
                let path = format!("{path}/{field}");
                let new = new.get(field).unwrap_or_else(|| panic!("this build drops {path}"));
                assert_has_all_fields(new, old, &path);
            }
        }
        (Value::Array(new), Value::Array(old)) => {
            for (new, old) in new.iter().zip(old) {
                assert_has_all_fields(new, old, path);
            }
        }
        _ => {}
    }
}
