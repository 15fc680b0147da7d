//! Opens the archives that an earlier commit has written.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use jraft_archive::{Goal, Time};
use jraft_test_support::process;
use jraft_tests::programs::root;
use jraft_tests::sources;

use super::apps::{Kind, Numbers};
use super::site::{DAY, Site};

const KINDS: [Kind; 4] = [Kind::StateMachine, Kind::App, Kind::Rows, Kind::MigratedSqlite];

fn sample() -> PathBuf {
    root().join("tests/releases/archive-1.tar.gz")
}

fn tar(dir: &Path, arguments: &[&str]) {
    let output = process::run(Command::new("tar").current_dir(dir).args(arguments));
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn archives_of_format_1_restore_whole() {
    check_sample(&sample());
}

fn check_sample(sample: &Path) {
    let dir = tempfile::tempdir().unwrap();
    fs::copy(sample, dir.path().join("sample")).unwrap();
    tar(dir.path(), &["-xzf", "sample"]);
    for kind in KINDS {
        let case = dir.path().join(format!("{kind:?}"));
        let mut site = Site::stopped(kind, 1);
        for file in sources::files(&case) {
            let name = file.to_str().unwrap().replace('\\', "/");
            site.bucket.write(&name, fs::read(case.join(file)).unwrap());
        }
        let states: Vec<(Time, Numbers)> =
            serde_json::from_slice(&site.bucket.read("states.json")).unwrap();
        assert_eq!(states.len(), 3);
        for (time, numbers) in &states {
            assert_eq!(site.restore(&site.extract(Goal::Until(*time), None).unwrap().1), *numbers);
        }

        // An archiver continues it.
        site.wait(100);
        site.start_all(Some(&site.extract(Goal::End, None).unwrap().1));
        site.stop_archiver(site.start_archiver(DAY));
        assert_eq!(site.catalog().periods().len(), 2);
        site.check_end();
    }
}

/// Writes the sample, unless it exists. For a new format, add another.
#[test]
#[ignore = "records a sample"]
fn record_sample() {
    let dir = tempfile::tempdir().unwrap();
    for kind in KINDS {
        let mut site = Site::new(if kind == Kind::MigratedSqlite { Kind::Sqlite } else { kind }, 1);
        let archiver = site.start_archiver(DAY);
        let mut states = Vec::new();
        for _ in 0..3 {
            site.write_for(6);
            site.wait(2);
            states.push((site.now(), site.numbers()));
            site.wait(2);
            site.stop_all();
            site.kind = kind;
            site.start_all(/* backup */ None);
        }
        site.stop_archiver(archiver);
        site.bucket.write("states.json", serde_json::to_vec(&states).unwrap());
        site.bucket.save(&dir.path().join(format!("{kind:?}")));
    }
    tar(dir.path(), &["-czf", "sample", "StateMachine", "App", "Rows", "MigratedSqlite"]);
    check_sample(&dir.path().join("sample"));
    if !sample().exists() {
        fs::copy(dir.path().join("sample"), sample()).unwrap();
    }
}
