//! Checks the published packages: their metadata, dependencies and contents.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use jraft_test_support::process;

use super::source::{Source, root};
use super::{assert_clean, assert_finds, repository};

/// Each published manifest must have a line that starts with each of these prefixes. crates.io uses
/// these keys to display and index a package.
const REQUIRED_METADATA: [&str; 6] =
    ["description = ", "license.", "readme = ", "keywords", "categories = ", "include.workspace"];

/// Returns the manifests of the published packages.
fn published_manifests(files: &[Source]) -> impl Iterator<Item = &Source> {
    files.iter().filter(|file| {
        file.path.ends_with("/Cargo.toml") && !file.text.contains("\npublish = false")
    })
}

fn package_name(manifest: &Source) -> &str {
    let line = manifest.text.lines().find_map(|line| line.strip_prefix("name = "));
    line.unwrap_or_default().trim_matches('"')
}

fn missing_package_metadata(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for manifest in published_manifests(files) {
        let has = |key: &str| manifest.text.lines().any(|line| line.starts_with(key));
        let missing = REQUIRED_METADATA.into_iter().filter(|key| !has(key));
        findings.extend(missing.map(|key| format!("{}: missing {key}", manifest.path)));
    }
    findings
}

/// Reports each dependency of a published package on a workspace package that is unpublished or has
/// no version. Users could not build a package that has such a dependency.
fn unpublished_dependencies(files: &[Source]) -> Vec<String> {
    let published_names: BTreeSet<&str> = published_manifests(files).map(package_name).collect();
    let workspace = files.iter().find(|file| file.path == "Cargo.toml");
    let has_version = |dependency: &str| {
        let mut lines = workspace.iter().flat_map(|file| file.text.lines());
        lines.any(|line| line.starts_with(&format!("{dependency} = ")) && line.contains("version"))
    };
    let mut findings = Vec::new();
    for manifest in published_manifests(files) {
        let table = manifest.text.split("\n[dependencies]").nth(1).unwrap_or_default();
        let table = table.split("\n[").next().unwrap_or_default();
        let local_lines = table.lines().filter(|line| line.starts_with("jraft-"));
        let dependencies = local_lines.filter_map(|line| line.split(['.', ' ']).next());
        let missing = dependencies
            .filter(|dependency| !published_names.contains(dependency) || !has_version(dependency));
        findings.extend(
            missing.map(|dependency| format!("{}: {dependency} is not published", manifest.path)),
        );
    }
    findings
}

/// Returns the files that the published package will contain.
fn packaged_files(package: &str) -> BTreeSet<String> {
    let mut command = Command::new(env!("CARGO"));
    let command = command.args(["package", "--list", "--allow-dirty", "--offline", "-p", package]);
    // Generating a lockfile would take longer than the rest of the check.
    let command = command.arg("--exclude-lockfile");
    let output = process::run(command.current_dir(root()));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

/// Reports files that `text` embeds with `include_str!` or `include_bytes!`, but that are missing
/// from the package.
fn missing_includes(path: &str, text: &str, contents: &BTreeSet<String>) -> Vec<String> {
    let dir = Path::new(path).parent().unwrap();
    let included = ["include_str!(\"", "include_bytes!(\""]
        .into_iter()
        .flat_map(|call| text.split(call).skip(1).filter_map(|rest| rest.split('"').next()));
    included
        .filter(|included| !contents.contains(&*dir.join(included).to_string_lossy()))
        .map(|included| format!("{path} includes {included}, which is not in the package"))
        .collect()
}

#[test]
fn published_packages_have_metadata() {
    assert_clean(&missing_package_metadata(repository()));
    let sample = "[package]\nname = \"x\"\ndescription = \"y\"\n";
    let check = missing_package_metadata;
    assert_finds(/* expected findings */ 5, "x/Cargo.toml", sample, check);
    assert_finds(
        /* expected findings */ 0,
        "x/Cargo.toml",
        &format!("{sample}publish = false\n"),
        check,
    );
}

#[test]
fn published_packages_have_no_unpublished_dependencies() {
    assert_clean(&unpublished_dependencies(repository()));
    let sample = "[package]\nname = \"x\"\n\n[dependencies]\njraft-tests.workspace = true\n";
    assert_finds(/* expected findings */ 1, "x/Cargo.toml", sample, unpublished_dependencies);
}

#[test]
fn packages_contain_sources_but_no_tests() {
    for manifest in published_manifests(repository()) {
        let contents = packaged_files(package_name(manifest));
        for file in ["LICENSE", "README.md", "Cargo.toml"] {
            assert!(contents.contains(file), "{} has no {file}: {contents:?}", manifest.path);
        }
        for path in &contents {
            let is_test = path.split('/').any(|part| part == "tests" || part.ends_with("tests.rs"));
            assert!(!is_test, "{} contains {path}", manifest.path);
            let source = root().join(&manifest.path).with_file_name(path);
            let text = std::fs::read_to_string(source).unwrap_or_default();
            assert_clean(&missing_includes(path, &text, &contents));
        }
    }
    let sample = "const A: &str = include_str!(\"b.txt\");";
    assert_eq!(missing_includes("src/a.rs", sample, &BTreeSet::new()).len(), 1);
    assert_eq!(missing_includes("src/a.rs", sample, &["src/b.txt".into()].into()).len(), 0);
}
