//! Checks the Cargo manifests: enabled features, justified dependencies and inherited lints.

use std::collections::BTreeSet;
use std::process::Command;

use super::source::{Source, root};
use super::{assert_clean, assert_finds, repository};

/// Returns the socket and file features, such as `tokio feature "net"`, in the output of
/// `cargo tree -e features`.
fn sockets_and_files(tree: &str) -> Vec<String> {
    let bad = ["net", "fs", "process", "full", "io-std", "signal"];
    let is_bad = |line: &&str| {
        line.contains("tokio feature")
            && bad.iter().any(|feature| line.contains(&format!("feature \"{feature}\"")))
    };
    tree.lines().filter(is_bad).map(str::to_owned).collect()
}

/// Reports third-party dependencies without a comment that states their purpose.
fn dependencies_have_reasons(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path == "Cargo.toml") {
        let table = file.text.split("[workspace.dependencies]").nth(1).unwrap_or_default();
        let table = table.split("\n[").next().unwrap_or_default();
        let ours = |line: &str| line.contains("path = ");
        let silent = table
            .lines()
            .filter(|line| line.contains(" = ") && !ours(line) && !line.contains("# "));
        found.extend(
            silent.map(|line| format!("dependency has no comment that states its purpose: {line}")),
        );
    }
    found
}

/// Reports packages that do not inherit their lints and dependency versions from the workspace.
fn packages_follow_the_workspace(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with("/Cargo.toml")) {
        // The fuzz targets are a separate workspace, so they cannot inherit from this one.
        if file.path == "tests/fuzz/Cargo.toml" {
            continue;
        }
        // Only the tripwire is exempt: it interposes libc functions, which requires `unsafe`.
        let own_lints = file.path == "jraft-core/sim/tripwire/Cargo.toml";
        if !own_lints && !file.text.contains("[lints]\nworkspace = true") {
            found.push(format!("{}: does not inherit the workspace lints", file.path));
        }
        for section in file.text.split("\n[").filter(|section| {
            section.lines().next().is_some_and(|name| name.ends_with("dependencies]"))
        }) {
            let own = section.lines().skip(1).filter(|line| {
                line.contains(" = ") && !line.starts_with('#') && !line.contains("workspace = true")
            });
            let own = own.filter(|line| !line.ends_with(".workspace = true"));
            found.extend(own.map(|line| {
                format!("{}: does not inherit the workspace version: {line}", file.path)
            }));
        }
    }
    found
}

/// Reports production packages that enable the simulator hooks, which are for tests only.
fn production_packages_disable_sim(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with("Cargo.toml")) {
        let is_simulator =
            ["jraft-core/sim/Cargo.toml", "tests/fuzz/Cargo.toml"].contains(&file.path.as_str());
        // Examples are built with the dev-dependencies.
        let has_examples = file.path == "jraft-example/Cargo.toml";
        let turns_on = |line: &&str| {
            let uses = line.contains("features") && line.contains("\"sim\"");
            uses || line.starts_with("default = ") && line.contains("sim")
                || has_examples && line.starts_with("jraft-sim")
        };
        let lines = file.text.lines().filter(turns_on).filter(|_| !is_simulator);
        found.extend(lines.map(|line| format!("{}: {line}", file.path)));
    }
    found
}

/// Reports doc examples in packages with `doctest = false`, where they would never run. Packages
/// without examples disable doctests to save build time.
fn examples_run(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.text.contains("\ndoctest = false")) {
        let folder = file.path.replace("Cargo.toml", "src/");
        let has_example = |other: &&Source| {
            let lines = other.text.lines().map(str::trim_start);
            let fences = lines.filter_map(|line| {
                line.strip_prefix("/// ```").or_else(|| line.strip_prefix("//! ```"))
            });
            other.path.starts_with(&folder) && fences.step_by(2).any(|kind| kind != "text")
        };
        let silent = files.iter().filter(has_example);
        found.extend(silent.map(|other| format!("{}: its example never runs", other.path)));
    }
    found
}

#[test]
fn every_example_in_the_documentation_runs() {
    assert_clean(&examples_run(repository()));
    let manifest = Source::new("x/Cargo.toml", "[lib]\ndoctest = false\n");
    let with = |path, kind| Source::new(path, &format!("//! ```{kind}\n//! f();\n//! ```\n"));
    let files =
        [manifest, with("x/src/a.rs", ""), with("x/src/b.rs", "text"), with("y/src/a.rs", "")];
    assert_eq!(examples_run(&files), ["x/src/a.rs: its example never runs"]);
}

#[test]
fn only_the_simulator_enables_its_hooks() {
    assert_clean(&production_packages_disable_sim(repository()));
    let sample = "[features]\ndefault = [\"wal\", \"sim\"]\n\n[dependencies]\n\
                   jraft-core = { workspace = true, features = [\"sim\"] }\n";
    assert_finds(2, "jraft-example/Cargo.toml", sample, production_packages_disable_sim);
    let tests = "[dev-dependencies]\njraft-sim.workspace = true\n";
    assert_finds(1, "jraft-example/Cargo.toml", tests, production_packages_disable_sim);
    let kit = sample.replace("default", "other");
    assert_finds(0, "jraft-core/sim/Cargo.toml", &kit, production_packages_disable_sim);
}

/// Returns the output of `cargo tree` for `jraft-core`.
fn tree(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    let command = command.args(["tree", "--offline", "--locked", "-p", "jraft-core"]);
    let output = command.args(arguments).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_core_alone_has_no_sockets_and_no_files() {
    let tree = tree(&["--no-default-features", "-e", "features,no-dev"]);
    assert!(tree.contains("tokio feature \"rt\""), "expected a feature tree:\n{tree}");
    assert!(!tree.contains("jraft-rpc") && !tree.contains("jraft-storage"), "{tree}");
    assert_clean(&sockets_and_files(&tree));
    assert_eq!(
        sockets_and_files("│   ├── tokio feature \"net\"\n├── tokio feature \"rt\"").len(),
        1
    );
}

#[test]
fn tls_needs_few_packages_and_no_c_compiler() {
    let packages = |features| -> BTreeSet<String> {
        let tree = tree(&["--features", features, "-e", "normal,build", "--prefix", "none"]);
        tree.lines().filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect()
    };
    let (without, with_tls) = (packages(""), packages("tls"));
    let new: Vec<&String> = with_tls.difference(&without).collect();
    assert!((5..=11).contains(&new.len()), "{new:?}");
    // Crates that compile C code depend on one of these.
    let needs_c = |all: &BTreeSet<String>| all.contains("cc") || all.contains("cmake");
    assert!(!needs_c(&with_tls) && needs_c(&packages("tls-ring")), "{new:?}");
}

#[test]
fn every_dependency_states_its_purpose() {
    assert_clean(&dependencies_have_reasons(repository()));
    let sample = "[workspace.dependencies]\na = \"1\" # why\nb = \"2\"\n\n[profile.dev]\nc = 3\n";
    assert_finds(1, "Cargo.toml", sample, dependencies_have_reasons);
}

#[test]
fn packages_inherit_lints_and_versions() {
    assert_clean(&packages_follow_the_workspace(repository()));
    let sample = "[package]\nname = \"x\"\n\n[dependencies]\na.workspace = true\nb = \"2\"\n";
    assert_finds(2, "x/Cargo.toml", sample, packages_follow_the_workspace);
}
