//! Builds a copy of the sources that contains all mutants, each behind a runtime switch.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::weave::weave;
use super::{BUGS, Bug, Edit};
use crate::programs::{cargo_in, root, target};
use crate::sources::files;

/// The environment variable that selects the active mutant in programs built from the copy.
pub const SWITCH: &str = "JRAFT_MUTANT";

/// The file that receives the switch function. Every package depends on its crate.
const SWITCH_FILE: &str = "jraft-core/spi/src/lib.rs";

/// The manifest in which warnings are disabled. Mutated code has many, and they would obscure
/// errors.
const LINTS_FILE: &str = "Cargo.toml";
const LINTS: &str = "[workspace.lints.rust]\n";

/// The programs built from the copy.
#[derive(Debug)]
pub struct Programs {
    /// The simulator.
    pub sim: PathBuf,
    /// The test binary that runs the simulator scripts.
    pub scripts: PathBuf,
    /// The unit tests of `jraft-core`.
    pub core: PathBuf,
}

/// Returns the directory of the copy, next to the profile directories. It has its own `target`.
pub fn folder() -> PathBuf {
    target().join("mutants")
}

/// Updates and builds the copy. Unchanged files are neither rewritten nor recompiled.
///
/// # Errors
/// Returns the edits that do not match their files, or the compiler output.
pub fn build(bugs: &[Bug]) -> Result<Programs, String> {
    let mutated = mutate(&root(), bugs)?;
    let folder = folder();
    write(&folder, &mutated).map_err(|error| format!("{}: {error}", folder.display()))?;
    let packages = ["-p", "jraft-core", "-p", "jraft-tests", "--lib", "--test", "scripts"];
    let arguments =
        [&["test", "--no-run", "--message-format=json-render-diagnostics"], &packages[..]];
    let output = cargo_in(&folder, &folder.join("target"), &arguments.concat());
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(format!("the sources do not compile with the mutants in {BUGS}:\n{said}"));
    }
    let built = String::from_utf8_lossy(&output.stdout);
    let program = |kind: &str, name: &str| {
        let program = built.lines().find_map(|line| executable(line, kind, name));
        program.ok_or_else(|| format!("cargo has not built the {kind} {name}"))
    };
    Ok(Programs {
        sim: program("bin", "sim")?,
        scripts: program("test", "scripts")?,
        core: program("lib", "jraft_core")?,
    })
}

/// Returns the executable in a Cargo JSON message, if it matches `kind` and `name`.
fn executable(line: &str, kind: &str, name: &str) -> Option<PathBuf> {
    let told: Value = serde_json::from_str(line).ok()?;
    let target = &told["target"];
    let is_it = target["name"] == name && target["kind"][0] == kind;
    told["executable"].as_str().filter(|_| is_it).map(PathBuf::from)
}

/// Returns the mutated contents of all files below `root`, keyed by relative path.
fn mutate(root: &Path, bugs: &[Bug]) -> Result<BTreeMap<PathBuf, Vec<u8>>, String> {
    let mut edits: BTreeMap<&Path, Vec<(&str, &Edit)>> = BTreeMap::new();
    for bug in bugs {
        for edit in &bug.edits {
            edits.entry(Path::new(&edit.file)).or_default().push((&bug.name, edit));
        }
    }
    let mut mutated = BTreeMap::new();
    let mut wrong = Vec::new();
    for path in files(root) {
        let mut text =
            fs::read(root.join(&path)).map_err(|error| format!("{}: {error}", path.display()))?;
        if let Some(edits) = edits.remove(&*path) {
            match weave(&String::from_utf8_lossy(&text), &edits) {
                Ok(woven) => text = woven.into_bytes(),
                Err(why) => wrong.push(why),
            }
        }
        if path == Path::new(SWITCH_FILE) {
            text.extend(switch(bugs).into_bytes());
        }
        if path == Path::new(LINTS_FILE) {
            let silent = format!("{LINTS}warnings = \"allow\"\n");
            text = String::from_utf8_lossy(&text).replace(LINTS, &silent).into_bytes();
        }
        mutated.insert(path, text);
    }
    for (path, edits) in edits {
        wrong.extend(edits.iter().map(|(bug, edit)| {
            format!("{bug}: there is no file {} ({BUGS}:{})", path.display(), edit.line)
        }));
    }
    if wrong.is_empty() { Ok(mutated) } else { Err(wrong.join("\n")) }
}

/// Returns the source of the function that tests whether a mutant is active.
fn switch(bugs: &[Bug]) -> String {
    let names: Vec<&str> = bugs.iter().map(|bug| bug.name.as_str()).collect();
    format!(
        "
extern crate self as jraft_spi;

/// Returns whether this mutant is active.
pub fn is_mutant_active(bug: &str) -> bool {{
    static NAME: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| {{
        // Not `env::var`: the simulator catches nodes that ask for one.
        let (_, name) = std::env::vars().find(|(name, _)| name == {SWITCH:?})?;
        if !{names:?}.contains(&&*name) {{
            eprintln!(\"{SWITCH}: there is no bug {{name}}\");
            std::process::exit(2);
        }}
        Some(name)
    }});
    NAME.as_deref() == Some(bug)
}}
"
    )
}

/// Writes changed files and removes obsolete ones. Others are untouched, because Cargo compares
/// modification times.
fn write(folder: &Path, mutated: &BTreeMap<PathBuf, Vec<u8>>) -> std::io::Result<()> {
    fs::create_dir_all(folder)?;
    let old: BTreeSet<PathBuf> = files(folder).into_iter().collect();
    for gone in old.iter().filter(|path| !mutated.contains_key(*path)) {
        fs::remove_file(folder.join(gone))?;
    }
    for (path, text) in mutated {
        let path = folder.join(path);
        if fs::read(&path).is_ok_and(|old| old == *text) {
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

    /// Detects stale mutant patterns immediately. Running the mutants takes minutes.
    #[test]
    fn every_mutant_matches_the_sources() {
        let text = fs::read_to_string(root().join(BUGS)).unwrap();
        let bugs = super::super::parse(&text).unwrap();
        mutate(&root(), &bugs).unwrap_or_else(|wrong| panic!("{wrong}"));
    }
}
