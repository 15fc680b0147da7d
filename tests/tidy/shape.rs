//! Checks file and function lengths, module docs and public signatures.
//!
//! Each test runs a check on the repository, and asserts with `assert_clean` that there are no
//! findings. It then tests the check itself: `assert_finds(n, path, text, check)` asserts that
//! `check` reports `n` findings for a sample file.

use super::source::{Source, has_word};
use super::{assert_clean, assert_finds, repository};

/// Maximum lines per file, including tests.
const MAX_FILE_LINES: usize = 1000;
/// Maximum lines per function.
const MAX_FUNCTION_LINES: usize = 70;
/// Maximum lines per test or test helper.
const MAX_TEST_LINES: usize = 100;

fn oversized_files(files: &[Source]) -> Vec<String> {
    // Generated protobuf code is exempt.
    let handwritten = files.iter().filter(|file| file.is_rust() && !is_generated(file));
    handwritten
        .map(|file| (file, file.text.lines().count()))
        .filter(|(_, lines)| *lines > MAX_FILE_LINES)
        .map(|(file, lines)| format!("{} has {lines} lines, more than {MAX_FILE_LINES}", file.path))
        .collect()
}

fn oversized_functions(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        for function in file.functions() {
            let in_tests = function.is_test || file.is_test();
            let limit = if in_tests { MAX_TEST_LINES } else { MAX_FUNCTION_LINES };
            if function.line_count > limit {
                let (path, line, name) = (&file.path, function.line, &function.name);
                findings.push(format!(
                    "{path}:{line}: {name} has {} lines, more than {limit}",
                    function.line_count
                ));
            }
        }
    }
    findings
}

fn missing_module_docs(files: &[Source]) -> Vec<String> {
    let undocumented = files
        .iter()
        .filter(|file| file.is_rust() && !file.text.starts_with("//! ") && !is_generated(file));
    undocumented
        .map(|file| format!("{}: the first line must be a module doc comment", file.path))
        .collect()
}

fn is_generated(file: &Source) -> bool {
    file.text.starts_with("// This file is @generated")
}

/// Crates whose types must not appear in the public API, so that upgrading them is not a breaking
/// change.
const HIDDEN_CRATES: [&str; 7] =
    ["tokio", "prost", "parking_lot", "toml", "rand", "rand_xoshiro", "rmp_serde"];

fn exposed_crates(files: &[Source]) -> Vec<String> {
    let api_dirs = ["jraft-core/src/", "jraft-core/spi/src/"];
    let mut findings = Vec::new();
    for file in files {
        let is_api = api_dirs.iter().any(|dir| file.path.starts_with(dir));
        // The protobuf messages in `pb` are public only so that the transport and storage crates
        // can use them. They are omitted from the documentation and have no stability guarantee.
        if !is_api
            || !file.is_rust()
            || file.is_test()
            || file.path.starts_with("jraft-core/spi/src/pb/")
        {
            continue;
        }
        let imported_names = imports_from_hidden_crates(file);
        for (line, signature) in file.public_signatures() {
            for name in
                HIDDEN_CRATES.iter().copied().chain(imported_names.iter().map(String::as_str))
            {
                if has_word(signature, name) {
                    findings.push(format!("{}:{line}: the public API exposes {name}", file.path));
                }
            }
        }
    }
    findings
}

/// Returns the names that a file imports from [`HIDDEN_CRATES`].
fn imports_from_hidden_crates(file: &Source) -> Vec<String> {
    // Imports inside a function cannot appear in a signature.
    let is_not_nested_import =
        |line: &&str| !line.starts_with(' ') || !line.trim_start().starts_with("use ");
    let lines: Vec<&str> = file.non_test_code().lines().filter(is_not_nested_import).collect();
    let uses = Source::new("x.rs", &lines.join("\n")).import_paths().into_iter();
    let hidden =
        uses.filter(|path| HIDDEN_CRATES.iter().any(|name| path.starts_with(&format!("{name}::"))));
    hidden
        .filter_map(|path| path.rsplit("::").next().map(str::to_owned))
        .filter(|name| name != "self")
        .collect()
}

/// What `jraft-core` may hide: two modules, and macros, which Rust exports only at the root.
const HIDDEN_ITEMS: [&str; 3] = ["pub mod internal;", "pub mod timer;", "#[macro_export]"];
/// The conditions of the hooks that exist only for the simulator or the fuzz targets.
const HOOK_CONDITIONS: [&str; 2] = ["#[cfg(feature = \"sim\")]", "#[cfg(any(test, fuzzing))]"];
/// A file that is compiled only for the simulator and for tests.
const RAW_GROUP_FILE: &str = "jraft-core/src/command/raw.rs";

/// Reports the hidden items of `jraft-core` that belong in its module `internal`. An item that is
/// hidden elsewhere looks stable to a sibling crate, and to a user whose editor completes it.
fn stray_hidden_items(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("jraft-core/src/")) {
        let lines: Vec<&str> = file.text.lines().map(str::trim).collect();
        for (index, _) in lines.iter().enumerate().filter(|(_, line)| **line == "#[doc(hidden)]") {
            let is_hook = lines[..index].last().is_some_and(|line| HOOK_CONDITIONS.contains(line));
            let is_listed = lines.get(index + 1).is_some_and(|line| HIDDEN_ITEMS.contains(line));
            if !is_hook && !is_listed && file.path != RAW_GROUP_FILE {
                findings.push(format!("{}:{}: move this item to `internal`", file.path, index + 1));
            }
        }
    }
    findings
}

/// Reports the examples that use `jraft_core::internal`. Users copy them.
fn internal_uses_in_examples(files: &[Source]) -> Vec<String> {
    let is_example = |file: &&Source| file.is_rust() && file.path.starts_with("jraft-example/");
    let users = files.iter().filter(is_example).filter(|file| has_word(&file.code, "internal"));
    users.map(|file| format!("{} must not use `jraft_core::internal`", file.path)).collect()
}

#[test]
fn files_respect_line_limit() {
    assert_clean(&oversized_files(repository()));
    assert_finds(1, "x.rs", &"\n".repeat(MAX_FILE_LINES + 1), oversized_files);
    assert_finds(0, "x.rs", &"\n".repeat(MAX_FILE_LINES), oversized_files);
    let generated = "// This file is @generated".to_owned() + &"\n".repeat(MAX_FILE_LINES + 1);
    assert_finds(0, "x.rs", &generated, oversized_files);
}

#[test]
fn functions_respect_line_limit() {
    assert_clean(&oversized_functions(repository()));
    let function = |lines: usize| format!("fn f() {{\n{}}}\n", "x;\n".repeat(lines - 2));
    assert_finds(0, "a/src/x.rs", &function(MAX_FUNCTION_LINES), oversized_functions);
    assert_finds(1, "a/src/x.rs", &function(MAX_FUNCTION_LINES + 1), oversized_functions);
    assert_finds(0, "a/tests/x.rs", &function(MAX_TEST_LINES), oversized_functions);
    assert_finds(
        1,
        "a/src/x.rs",
        &format!("#[test]\n{}", function(MAX_TEST_LINES + 1)),
        oversized_functions,
    );
}

#[test]
fn every_file_has_module_doc() {
    assert_clean(&missing_module_docs(repository()));
    assert_finds(1, "x.rs", "use a::b;\n//! Late.", missing_module_docs);
}

#[test]
fn core_hides_items_only_in_designated_places() {
    assert_clean(&stray_hidden_items(repository()));
    for (count, file, sample) in [
        (1, "node/api/handle.rs", "#[doc(hidden)]\npub fn f() {}"),
        (1, "lib.rs", "#[cfg(feature = \"wal\")]\n#[doc(hidden)]\npub use a::B;"),
        (1, "admin/mod.rs", "#[doc(hidden)]\npub mod internal {}"),
        (0, "lib.rs", "#[doc(hidden)]\npub mod internal;"),
        (0, "node/api/handle.rs", "#[cfg(feature = \"sim\")]\n#[doc(hidden)]\npub fn f() {}"),
    ] {
        assert_finds(count, &format!("jraft-core/src/{file}"), sample, stray_hidden_items);
    }
}

#[test]
fn examples_use_only_stable_api() {
    assert_clean(&internal_uses_in_examples(repository()));
    let sample = "use jraft_core::{Node, internal::NodeExt};";
    assert_finds(1, "jraft-example/kv/src/x.rs", sample, internal_uses_in_examples);
    assert_finds(0, "jraft-core/cluster/src/x.rs", sample, internal_uses_in_examples);
}

#[test]
fn public_api_exposes_no_hidden_crates() {
    assert_clean(&exposed_crates(repository()));
    let path = "jraft-core/src/x.rs";
    assert_finds(1, path, "pub fn f() -> tokio::sync::Notify {}", exposed_crates);
    assert_finds(
        1,
        path,
        "use parking_lot::{Mutex};\npub struct S {\n pub m: Mutex<u8>,\n}",
        exposed_crates,
    );
    assert_finds(1, path, "pub trait T {\n fn f() -> prost::X;\n}", exposed_crates);
    // Both the crate name and the imported name `Value` are reported.
    assert_finds(2, path, "pub use toml::Value;", exposed_crates);
    assert_finds(
        0,
        path,
        "use tokio::sync::Notify;\npub struct S {\n m: Notify,\n}\npub(crate) fn f(a: Notify) {}",
        exposed_crates,
    );
}
