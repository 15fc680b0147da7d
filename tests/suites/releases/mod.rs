//! Checks this build against the archives in `tests/releases`.
//!
//! A failure means that the users of an earlier commit could not upgrade. Change the code, never an
//! archive.

mod archives;
mod case;
mod manifests;
mod migrations;
mod newer_formats;
mod recorded;
#[allow(dead_code, reason = "its `main` uses the rest")]
#[path = "../../upgrade/subject"]
mod subject {
    pub(super) mod apps;
    pub(super) mod client;
    pub(super) mod deployment;
    pub(super) mod model;
    pub(super) mod sqlite;
}

use std::fs;
use std::path::Path;
use std::process::Command;

use jraft_test_support::process;
use jraft_tests::programs::root;
use tempfile::TempDir;

/// Unpacks the directory `path` of an archive into a temporary one.
fn unpack(archive: &str, path: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(root().join("tests/releases").join(archive)).arg(path).current_dir(&dir);
    let output = process::run(&mut tar);
    assert!(output.status.success(), "{tar:?}: {output:?}");
    dir
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> T {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}
