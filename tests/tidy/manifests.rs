//! Checks the Cargo manifests: enabled features, justified dependencies and inherited lints.

use std::collections::BTreeSet;
use std::process::Command;

use jraft_test_support::process;

use super::source::{Source, root};
use super::{assert_clean, assert_finds, repository};

/// Returns the socket and file features, such as `tokio feature "net"`, in the output of
/// `cargo tree -e features`.
fn tokio_io_features(tree: &str) -> Vec<String> {
    let io_features = ["net", "fs", "process", "full", "io-std", "signal"];
    let is_io_feature = |line: &&str| {
        line.contains("tokio feature")
            && io_features.iter().any(|feature| line.contains(&format!("feature \"{feature}\"")))
    };
    tree.lines().filter(is_io_feature).map(str::to_owned).collect()
}

/// Reports each third-party dependency that lacks a comment explaining its purpose.
fn unexplained_dependencies(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path == "Cargo.toml") {
        let table = file.text.split("[workspace.dependencies]").nth(1).unwrap_or_default();
        let table = table.split("\n[").next().unwrap_or_default();
        let is_local = |line: &str| line.contains("path = ");
        let unexplained = table
            .lines()
            .filter(|line| line.contains(" = ") && !is_local(line) && !line.contains("# "));
        findings.extend(
            unexplained
                .map(|line| format!("dependency has no comment that states its purpose: {line}")),
        );
    }
    findings
}

/// Reports packages that do not inherit their lints and dependency versions from the workspace.
fn workspace_overrides(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with("/Cargo.toml")) {
        // A separate workspace cannot inherit from this one.
        if file.text.contains("\n[workspace]") {
            continue;
        }
        // These need `unsafe`, which the workspace lints do not allow: to intercept libc calls, and
        // to implement a VFS for SQLite.
        let exempt = ["jraft-core/sim/tripwire/Cargo.toml", "jraft-core/db/vfs/Cargo.toml"];
        let is_exempt = exempt.contains(&file.path.as_str());
        if !is_exempt && !file.text.contains("[lints]\nworkspace = true") {
            findings.push(format!("{}: does not inherit the workspace lints", file.path));
        }
        for section in file.text.split("\n[").filter(|section| {
            section.lines().next().is_some_and(|name| name.ends_with("dependencies]"))
        }) {
            let overrides = section.lines().skip(1).filter(|line| {
                line.contains(" = ") && !line.starts_with('#') && !line.contains("workspace = true")
            });
            let overrides = overrides.filter(|line| !line.ends_with(".workspace = true"));
            // A package depends on itself to enable a feature in its own tests.
            let overrides = overrides.filter(|line| !line.contains("path = \".\""));
            // The tests of the VFS need the store around it, and a version would form a cycle.
            let overrides =
                overrides.filter(|line| !line.starts_with("jraft-db = { path = \"..\","));
            findings.extend(overrides.map(|line| {
                format!("{}: does not inherit the workspace version: {line}", file.path)
            }));
        }
    }
    findings
}

/// Reports production packages that enable the simulator hooks, which are for tests only.
fn sim_feature_uses(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with("Cargo.toml")) {
        let is_simulator =
            ["jraft-core/sim/Cargo.toml", "tests/fuzz/Cargo.toml"].contains(&file.path.as_str());
        // Examples are built with the dev-dependencies, so even a dev-dependency on `jraft-sim`
        // would enable the hooks in them.
        let has_examples = file.path == "jraft-example/Cargo.toml";
        let enables_sim = |line: &&str| {
            let has_feature = line.contains(" features") && line.contains("\"sim\"");
            has_feature
                || line.starts_with("default = ") && line.contains("sim")
                || has_examples && line.starts_with("jraft-sim")
        };
        let lines = file.text.lines().filter(enables_sim).filter(|_| !is_simulator);
        findings.extend(lines.map(|line| format!("{}: {line}", file.path)));
    }
    findings
}

/// Reports doc examples in packages with `doctest = false`, where they would never run. Packages
/// without examples disable doctests to save build time.
fn untested_examples(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.text.contains("\ndoctest = false")) {
        let dir = file.path.replace("Cargo.toml", "src/");
        let has_example = |other: &&Source| {
            let lines = other.text.lines().map(str::trim_start);
            let fences = lines.filter_map(|line| {
                line.strip_prefix("/// ```").or_else(|| line.strip_prefix("//! ```"))
            });
            // Fences alternate between opening and closing a code block. An opening fence is
            // followed by the block's language.
            other.path.starts_with(&dir) && fences.step_by(2).any(|kind| kind != "text")
        };
        let untested = files.iter().filter(has_example);
        findings.extend(untested.map(|other| format!("{}: its example never runs", other.path)));
    }
    findings
}

#[test]
fn every_doc_example_runs() {
    assert_clean(&untested_examples(repository()));
    let manifest = Source::new("x/Cargo.toml", "[lib]\ndoctest = false\n");
    let source = |path, kind| Source::new(path, &format!("//! ```{kind}\n//! f();\n//! ```\n"));
    let files = [
        manifest,
        source("x/src/a.rs", ""),
        source("x/src/b.rs", "text"),
        source("y/src/a.rs", ""),
    ];
    assert_eq!(untested_examples(&files), ["x/src/a.rs: its example never runs"]);
}

#[test]
fn only_simulator_enables_its_hooks() {
    assert_clean(&sim_feature_uses(repository()));
    let sample = "[features]\ndefault = [\"wal\", \"sim\"]\n\n[dependencies]\n\
                   jraft-core = { workspace = true, features = [\"sim\"] }\n";
    assert_finds(/* count */ 2, "jraft-example/Cargo.toml", sample, sim_feature_uses);
    let tests = "[dev-dependencies]\njraft-sim.workspace = true\n";
    assert_finds(1, "jraft-example/Cargo.toml", tests, sim_feature_uses);
    let simulator = sample.replace("default", "other");
    assert_finds(0, "jraft-core/sim/Cargo.toml", &simulator, sim_feature_uses);
}

/// Returns the output of `cargo tree` for `jraft-core`.
fn tree(arguments: &[&str]) -> String {
    tree_of_default_members(&[&["-p", "jraft-core"], arguments].concat())
}

fn tree_of_default_members(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    let command = command.args(["tree", "--offline", "--locked"]);
    let output = process::run(command.args(arguments).current_dir(root()));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// `cargo run` resolves the features of all default members, but builds only the demo.
#[test]
fn demo_is_built_without_databases_or_simulator_hooks() {
    let tree = tree_of_default_members(&["-e", "normal", "--prefix", "none", "-f", "{p} [{f}]"]);
    let features_of = |package: &str| {
        let line = tree.lines().find(|line| line.starts_with(&format!("{package} "))).unwrap();
        line.split(['[', ']']).nth(1).unwrap()
    };
    assert_eq!(features_of("jraft-example"), "");
    assert_eq!(features_of("jraft-core"), "bolt,cli,default,http,signal,tls,wal");
    assert_eq!(features_of("jraft-rpc"), "tls");
    for package in ["jraft-consensus", "jraft-spi", "jraft-storage"] {
        assert_eq!(features_of(package), "", "{package}");
    }
}

#[test]
fn tests_reuse_third_party_crates_of_demo_and_need_no_benchmark_generator_or_c_compiler() {
    let third_party_crates = |edges| -> BTreeSet<String> {
        let tree = tree_of_default_members(&["-e", edges, "--prefix", "none", "-f", "{p} [{f}]"]);
        let lines = tree.lines().filter(|line| !line.starts_with("jraft-"));
        lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    let for_demo = third_party_crates("normal,build");
    let for_tests = third_party_crates("normal,build,dev");
    let compiled_twice: Vec<&String> = for_demo.difference(&for_tests).collect();
    assert!(compiled_twice.is_empty(), "see tests/scripts/Cargo.toml: {compiled_twice:#?}");
    for name in ["cc ", "criterion ", "prost-build ", "protox "] {
        assert!(!for_tests.iter().any(|line| line.starts_with(name)), "{name}");
    }
}

#[test]
fn core_without_default_features_has_no_io() {
    let tree = tree(&["--no-default-features", "-e", "features,no-dev"]);
    assert!(tree.contains("tokio feature \"rt\""), "expected a feature tree:\n{tree}");
    assert!(!tree.contains("jraft-rpc") && !tree.contains("jraft-storage"), "{tree}");
    assert_clean(&tokio_io_features(&tree));
    assert_eq!(
        tokio_io_features("│   ├── tokio feature \"net\"\n├── tokio feature \"rt\"").len(),
        1
    );
}

#[test]
fn tls_needs_few_packages_and_no_c_compiler() {
    let packages = |features| -> BTreeSet<String> {
        let features = ["--no-default-features", "--features", features];
        let tree = tree(&[&features[..], &["-e", "normal,build", "--prefix", "none"]].concat());
        tree.lines().filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect()
    };
    let (without_tls, with_tls) = (packages("bolt,wal"), packages("wal,tls"));
    let added: Vec<&String> = with_tls.difference(&without_tls).collect();
    assert!((5..=25).contains(&added.len()), "{added:?}");
    // Crates that compile C code depend on `cc` or `cmake`.
    let needs_c = |names: &BTreeSet<String>| names.contains("cc") || names.contains("cmake");
    assert!(!needs_c(&with_tls) && needs_c(&packages("tls-ring")), "{added:?}");
}

#[test]
fn every_dependency_states_its_purpose() {
    assert_clean(&unexplained_dependencies(repository()));
    let sample = "[workspace.dependencies]\na = \"1\" # why\nb = \"2\"\n\n[profile.dev]\nc = 3\n";
    assert_finds(1, "Cargo.toml", sample, unexplained_dependencies);
}

#[test]
fn packages_inherit_lints_and_versions() {
    assert_clean(&workspace_overrides(repository()));
    let sample = "[package]\nname = \"x\"\n\n[dependencies]\na.workspace = true\nb = \"2\"\n";
    assert_finds(2, "x/Cargo.toml", sample, workspace_overrides);
}
