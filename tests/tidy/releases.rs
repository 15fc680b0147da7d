//! Checks that the frozen files in `tests/releases` are unchanged, and that the book lists every
//! version of every format.

use std::collections::BTreeMap;
use std::fs;

use jraft_core::internal::PROTOCOL_VERSION;
use jraft_spi::snapshot::sha256;
use jraft_tests::sources;

use super::documents::find_file;
use super::source::{RELEASES, Source, root};
use super::{assert_clean, repository};

/// Reports the files whose `hashes` differ from `sums`. A program may differ, or be deleted, if the
/// changelog has a marker with its new hash. That marker belongs beside the upgrade step.
fn changed_files(hashes: &BTreeMap<String, String>, sums: &str, changelog: &str) -> Vec<String> {
    let pins: BTreeMap<&str, &str> = sums
        .lines()
        .map(|line| line.split_once("  ").unwrap())
        .map(|(sum, path)| (path, sum))
        .collect();
    let unpinned = hashes.keys().filter(|path| !pins.contains_key(path.as_str()));
    let mut findings: Vec<_> =
        unpinned.map(|path| format!("{path} is not in SHA256SUMS")).collect();
    for (path, pin) in pins {
        let hash = hashes.get(path).map_or("deleted", String::as_str);
        if hash == pin {
            continue;
        }
        let marker = format!("<!-- {path} {hash:.8} -->");
        if path.contains(".tar.") {
            findings.push(format!("the archive {path} has changed: restore it"));
        } else if !changelog.contains(&marker) {
            findings.push(format!("{path} has changed: add its upgrade step, with `{marker}`"));
        }
    }
    findings
}

#[test]
fn frozen_files_change_only_with_an_upgrade_step() {
    let dir = root().join(RELEASES);
    let mut hashes = BTreeMap::new();
    for path in sources::files(&dir) {
        if !["Cargo.lock", "README.md", "SHA256SUMS"].iter().any(|name| path.ends_with(name)) {
            let hash = sha256(|hasher| hasher.write_all(&fs::read(dir.join(&path))?)).unwrap();
            hashes.insert(path.to_str().unwrap().replace('\\', "/"), format!("{hash:x}"));
        }
    }
    let sums = fs::read_to_string(dir.join("SHA256SUMS")).unwrap();
    assert_clean(&changed_files(&hashes, &sums, &find_file(repository(), "CHANGELOG.md").text));

    let check = |path: &str, hash: &str, changelog| {
        let hashes = [(path.to_owned(), hash.to_owned())].into();
        changed_files(&hashes, &format!("aa  {path}\n"), changelog).len()
    };
    assert_eq!(check("a.rs", "bb", ""), 1);
    assert_eq!(check("a.rs", "bb", "<!-- a.rs bb -->"), 0);
    assert_eq!(check("a.rs", "cc", "<!-- a.rs bb -->"), 1);
    assert_eq!(check("a.tar.xz", "bb", "<!-- a.tar.xz bb -->"), 1);
}

/// Returns the name and each version of the formats that the libraries declare.
fn declared_formats(files: &[Source]) -> Vec<(&str, u32)> {
    let mut formats = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && !file.is_test()) {
        for (offset, call) in file.non_test_code().match_indices(" Format::new(") {
            // The literals of the code are blank, so take them from the same line of the text.
            let line = file.code[..offset + call.len()].lines().count() - 1;
            let mut parts =
                file.text.lines().nth(line).unwrap().split("::new(\"").nth(1).unwrap().split('"');
            let name = parts.next().unwrap();
            let versions =
                parts.next_back().unwrap().trim_matches(|char: char| !char.is_ascii_digit());
            let (oldest, newest) = versions.split_once("..=").unwrap();
            let versions = oldest.parse().unwrap()..=newest.parse().unwrap();
            formats.extend(versions.map(|version| (name, version)));
        }
    }
    formats
}

#[test]
fn book_lists_every_version_of_every_format() {
    let page = &find_file(repository(), "docs/reference/formats.md").text;
    let mut formats = declared_formats(repository());
    assert!(formats.contains(&("data directory", 3)) && formats.contains(&("export of rows", 1)));
    formats.extend((1..=PROTOCOL_VERSION).map(|version| ("protocol", version)));
    let rows = formats.iter().map(|(name, version)| format!("| {name} | {version} |"));
    assert_clean(&rows.filter(|row| !page.contains(row)).collect::<Vec<_>>());
}
