//! Builds a copy of the sources that contains all mutants, each behind a runtime switch.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::insert::insert_mutants;
use super::{Edit, MUTANTS_FILE, Mutant};
use crate::programs::{cargo_in, root, target_dir};
use crate::sources::files;

/// The environment variable that selects the active mutant in programs built from the copy.
pub const MUTANT_ENV_VAR: &str = "JRAFT_MUTANT";

/// The files to which the function `is_mutant_active` is appended. Every mutated package is one of
/// these, or depends on the first.
const SWITCH_FILES: [&str; 2] = ["jraft-core/spi/src/lib.rs", "jraft-core/cluster/src/lib.rs"];

/// The common suffix of the `[lints.rust]` and `[workspace.lints.rust]` headers in `Cargo.toml`.
/// The copy disables warnings in those tables, because mutated code causes many.
///
/// The copy and the real sources share Cargo's directory for intermediate files. Cargo includes the
/// lint settings in the hash that names those files, so this edit also keeps the two builds apart.
const LINTS_HEADER: &str = "lints.rust]\n";

/// The programs built from the copy.
#[derive(Debug)]
pub struct Programs {
    /// The simulator.
    pub sim: PathBuf,
    /// The test binary that runs the simulator scripts.
    pub scripts: PathBuf,
    /// The unit tests of `jraft-consensus`.
    pub consensus: PathBuf,
    /// The unit tests of `jraft-core`.
    pub core: PathBuf,
    /// The integration tests of `jraft-core`.
    pub integration: PathBuf,
    /// The unit tests of `jraft-storage`.
    pub storage: PathBuf,
    /// The unit tests of `jraft-sim`.
    pub sim_tests: PathBuf,
}

/// Returns the directory of the copy, `target/mutants`. The copy is built in its own `target`
/// subdirectory.
pub fn copy_dir() -> PathBuf {
    target_dir().join("mutants")
}

/// Updates and builds the copy. Unchanged files are neither rewritten nor recompiled.
///
/// # Errors
///
/// Returns an error that lists the edits that do not match their files, or that contains the
/// compiler output if the build fails.
pub fn build(mutants: &[Mutant]) -> Result<Programs, String> {
    let mutated = mutate(&root(), mutants)?;
    let dir = copy_dir();
    write(&dir, &mutated).map_err(|error| format!("{}: {error}", dir.display()))?;
    let packages = [
        "jraft-consensus",
        "jraft-core",
        "jraft-scripts",
        "jraft-sim",
        "jraft-sim-cli",
        "jraft-storage",
    ];
    let mut arguments = vec!["build", "--message-format=json-render-diagnostics"];
    arguments.extend(packages.into_iter().flat_map(|package| ["-p", package]));
    arguments.extend(["--tests", "--bin", "sim"]);
    let output = cargo_in(&dir, &dir.join("target"), &arguments);
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!(
            "the sources do not compile with the mutants in {MUTANTS_FILE}:\n{stderr}"
        ));
    }
    let stdout = String::from_utf8_lossy(&output.stdout);
    let find = |source: &str, is_test: bool| {
        let program = stdout.lines().find_map(|line| executable(line, source, is_test));
        program.ok_or_else(|| format!("Cargo did not build {source}"))
    };
    let tests = |source| find(source, true);
    Ok(Programs {
        sim: find("tests/sim/src/main.rs", /* is_test */ false)?,
        scripts: tests("tests/scripts/main.rs")?,
        consensus: tests("jraft-core/consensus/src/lib.rs")?,
        core: tests("jraft-core/src/lib.rs")?,
        integration: tests("jraft-core/tests/all.rs")?,
        storage: tests("jraft-storage/src/lib.rs")?,
        sim_tests: tests("jraft-core/sim/src/lib.rs")?,
    })
}

/// Returns the executable in a Cargo JSON message, if its root file is `source`. A program and its
/// unit tests have the same root file.
fn executable(line: &str, source: &str, is_test: bool) -> Option<PathBuf> {
    let message: Value = serde_json::from_str(line).ok()?;
    let is_match = Path::new(message["target"]["src_path"].as_str()?).ends_with(source)
        && message["profile"]["test"] == is_test;
    message["executable"].as_str().filter(|_| is_match).map(PathBuf::from)
}

/// Returns the mutated contents of all files below `root`, keyed by relative path.
fn mutate(root: &Path, mutants: &[Mutant]) -> Result<BTreeMap<PathBuf, Vec<u8>>, String> {
    let mut edits: BTreeMap<&Path, Vec<(&str, &Edit)>> = BTreeMap::new();
    for mutant in mutants {
        for edit in &mutant.edits {
            edits.entry(Path::new(&edit.file)).or_default().push((&mutant.name, edit));
        }
    }
    let mut mutated = BTreeMap::new();
    let mut errors = Vec::new();
    for path in files(root) {
        let mut text =
            fs::read(root.join(&path)).map_err(|error| format!("{}: {error}", path.display()))?;
        if let Some(edits) = edits.remove(&*path) {
            match insert_mutants(&String::from_utf8_lossy(&text), &edits) {
                Ok(mutated_source) => text = mutated_source.into_bytes(),
                Err(error) => errors.push(error),
            }
        }
        if SWITCH_FILES.map(Path::new).contains(&&*path) {
            text.extend(switch_source(mutants).into_bytes());
        }
        if path.ends_with("Cargo.toml") {
            let relaxed_lints = format!("{LINTS_HEADER}warnings = \"allow\"\n");
            text =
                String::from_utf8_lossy(&text).replace(LINTS_HEADER, &relaxed_lints).into_bytes();
        }
        mutated.insert(path, text);
    }
    for (path, edits) in edits {
        errors.extend(edits.iter().map(|(mutant, edit)| {
            format!("{mutant}: there is no file {} ({MUTANTS_FILE}:{})", path.display(), edit.line)
        }));
    }
    if errors.is_empty() { Ok(mutated) } else { Err(errors.join("\n")) }
}

/// Returns the source of the function that tests whether a mutant is active.
fn switch_source(mutants: &[Mutant]) -> String {
    let names: Vec<&str> = mutants.iter().map(|mutant| mutant.name.as_str()).collect();
    format!(
        "
extern crate self as jraft_spi;

/// Returns whether this mutant is active.
pub fn is_mutant_active(mutant: &str) -> bool {{
    static NAME: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| {{
        // Avoid `env::var`, which the simulator reports as a source of nondeterminism.
        let (_, name) = std::env::vars().find(|(name, _)| name == {MUTANT_ENV_VAR:?})?;
        if !{names:?}.contains(&&*name) {{
            eprintln!(\"{MUTANT_ENV_VAR}: unknown mutant {{name}}\");
            std::process::exit(2);
        }}
        Some(name)
    }});
    NAME.as_deref() == Some(mutant)
}}
"
    )
}

/// Writes changed files and removes obsolete ones. Unchanged files are not rewritten, because Cargo
/// compares modification times.
fn write(dir: &Path, mutated: &BTreeMap<PathBuf, Vec<u8>>) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    let existing: BTreeSet<PathBuf> = files(dir).into_iter().collect();
    for obsolete in existing.iter().filter(|path| !mutated.contains_key(*path)) {
        fs::remove_file(dir.join(obsolete))?;
    }
    for (path, text) in mutated {
        let path = dir.join(path);
        if fs::read(&path).is_ok_and(|existing| existing == *text) {
            continue;
        }
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(&path, text)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finds mutants whose original code is no longer in the sources. The `mutants` suite would
    /// find them too, but takes minutes.
    #[test]
    fn every_mutant_matches_sources() {
        let text = fs::read_to_string(root().join(MUTANTS_FILE)).unwrap();
        let mutants = super::super::parse(&text).unwrap();
        mutate(&root(), &mutants).unwrap_or_else(|error| panic!("{error}"));
    }
}
