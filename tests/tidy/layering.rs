//! Checks the dependencies between modules and packages, based on imports and paths. See the code
//! map in ARCHITECTURE.md.
//!
//! Each test checks the repository, and then tests the check itself on sample files. The first
//! argument of `assert_finds` is the expected number of findings.

use super::source::{Source, has_word, words};
use super::{assert_clean, assert_finds, repository};

/// The directory of the Raft core, which is deterministic and performs no I/O.
const RAFT_CORE: &str = "jraft-core/consensus/src/";

/// The plain data types that the Raft core may import. A path that ends in `::` matches every path
/// with that prefix.
const VALUE_TYPES: &[&str] = &[
    "std::collections::BTreeMap",
    "std::collections::BTreeSet",
    "std::collections::VecDeque",
    "std::fmt",
    "std::sync::Arc",
    "std::time::Duration",
    "bytes::Bytes",
    "serde::",
    "std::any::Any",
    "jraft_spi::metrics::HistogramSnapshot",
    "smallvec::SmallVec",
    "jraft_spi::message::",
    // Time values, but not the clock.
    "jraft_spi::env::Boot",
    "jraft_spi::env::MonoTime",
    // The data that the SPI traits exchange.
    "jraft_spi::rpc::RpcError",
    "jraft_spi::sim::threshold",
    "jraft_spi::storage::LogDivergence",
    "jraft_spi::storage::ForcedConfiguration",
    "jraft_spi::storage::RaftMeta",
    "jraft_spi::storage::ReadLimit",
    "jraft_spi::storage::Recovered",
    "jraft_spi::storage::TimeAtBoot",
    "jraft_spi::snapshot::SnapshotTable",
    "jraft_spi::snapshot::SnapshotUri",
    // Other modules of the Raft core.
    "crate::",
    "super::",
    "self::",
];

/// The types that carry responses to callers, and that count the callers.
const RESPONSE_CHANNELS: [&str; 4] = [
    "tokio::sync::oneshot",
    "jraft_spi::rpc::Replier",
    "std::sync::atomic::AtomicUsize",
    "std::sync::atomic::Ordering",
];

/// The only files that may import the [`RESPONSE_CHANNELS`].
const RESPONSE_FILES: [&str; 2] = ["effect.rs", "completion.rs"];

/// Identifiers that imply waiting, threads, randomness or I/O.
const FORBIDDEN_IN_RAFT_CORE: [&str; 14] = [
    "async",
    "await",
    "slog",
    "parking_lot",
    "tokio",
    "Mutex",
    "RwLock",
    "Instant",
    "SystemTime",
    "Clock",
    "Rng",
    "Spawner",
    "Env",
    "thread",
];

fn raft_core_files(files: &[Source]) -> impl Iterator<Item = &Source> {
    files.iter().filter(|file| file.path.starts_with(RAFT_CORE) && !file.is_test())
}

fn forbidden_uses_in_raft_core(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in raft_core_files(files) {
        let may_respond = RESPONSE_FILES.iter().any(|name| file.path.ends_with(name));
        for path in file.import_paths() {
            let is_response_channel = may_respond && RESPONSE_CHANNELS.contains(&path.as_str());
            if !is_response_channel && !is_value_type(&path) && !is_from_child_module(file, &path) {
                findings.push(format!("{}: the Raft core must not import {path}", file.path));
            }
        }
        for word in FORBIDDEN_IN_RAFT_CORE {
            let is_response_channel = may_respond && word == "tokio";
            if !is_response_channel && has_word(file.non_test_code(), word) {
                findings.push(format!("{}: the Raft core must not use `{word}`", file.path));
            }
        }
    }
    findings
}

fn is_from_child_module(file: &Source, path: &str) -> bool {
    path.split_once("::").is_some_and(|(module, _)| file.code.contains(&format!("mod {module};")))
}

fn is_value_type(path: &str) -> bool {
    // The root of the SPI crate exports value types such as `PeerId`. They differ from its
    // modules in their capitalized names.
    let is_spi_value_type = path.strip_prefix("jraft_spi::").is_some_and(|name| {
        !name.contains("::") && name.starts_with(|first: char| first.is_ascii_uppercase())
    });
    is_spi_value_type
        || VALUE_TYPES.iter().any(|value| match value.ends_with("::") {
            true => path.starts_with(value),
            false => path == *value,
        })
}

/// The directory of admission, which is a caller of the Raft state.
const ADMISSION: &str = "jraft-core/consensus/src/admission/";

/// Reports each place at which admission does more with `NodeState` than to call its methods.
///
/// Rust cannot enforce this, because the fields are visible in the whole crate. The type may only
/// be that of a parameter named `state`, which excludes `impl NodeState`, and lets this check find
/// every access.
fn state_accesses_in_admission(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in raft_core_files(files).filter(|file| file.path.starts_with(ADMISSION)) {
        let code = file.non_test_code();
        for (offset, word) in words(code) {
            let problem = match word {
                "NodeState" if !is_import_or_state_parameter(&code[..offset]) => {
                    "`NodeState` must only be the type of a parameter named `state`"
                }
                "state" if is_field_access(&code[offset + word.len()..]) => {
                    "admission must not access a field of `NodeState`"
                }
                _ => continue,
            };
            findings.push(format!("{}:{}: {problem}", file.path, file.line_number(offset)));
        }
    }
    findings
}

/// `before` is the code up to a mention of `NodeState`.
fn is_import_or_state_parameter(before: &str) -> bool {
    let allowed = ["use crate::node_state::", " state: &", " state: &mut ", "(state: &"];
    allowed.iter().any(|context| before.ends_with(context))
}

/// `after` is the code that follows the name of a variable.
fn is_field_access(after: &str) -> bool {
    let Some(member) = after.trim_start().strip_prefix('.') else { return false };
    !member
        .trim_start_matches(|letter: char| letter.is_alphanumeric() || letter == '_')
        .starts_with('(')
}

/// Reports the modules of the Raft core that depend on admission.
fn dependencies_on_admission(files: &[Source]) -> Vec<String> {
    let uses_admission = |file: &&Source| {
        has_word(&file.non_test_code().replace("pub mod admission;", ""), "admission")
    };
    raft_core_files(files)
        .filter(|file| !file.path.starts_with(ADMISSION))
        .filter(uses_admission)
        .map(|file| format!("{} must not depend on admission", file.path))
        .collect()
}

/// Each rule consists of a restricted identifier, the directory in which the rule applies, and the
/// only paths in that directory (the owners) that may use the identifier.
const OWNERS: &[(&str, &str, &[&str])] = &[
    // The built-in transport and storage.
    (
        "jraft_rpc",
        "jraft-core/src/",
        // The HTTP status port uses the sockets of `jraft_rpc`, and the root re-exports its traits.
        &["jraft-core/src/lib.rs", "jraft-core/src/service/", "jraft-core/src/monitor/http/"],
    ),
    (
        "jraft_storage",
        "jraft-core/src/",
        &["jraft-core/src/lib.rs", "jraft-core/src/internal.rs", "jraft-core/src/service/"],
    ),
    // Only the node that drives the protocol may access the node state.
    ("NodeState", "jraft-core/src/", &["jraft-core/src/node/"]),
    (
        "RwLock",
        "jraft-core/src/node/",
        &["jraft-core/src/node/node_impl.rs", "jraft-core/src/node/api/manager.rs"],
    ),
    // Outside `sync`, code must use the lock wrappers of that module. They panic instead of
    // blocking in a simulation, and can be replaced by the locks of `shuttle` to explore thread
    // schedules.
    ("parking_lot", "jraft-core/src/", &["jraft-core/src/sync/"]),
    ("shuttle", "jraft-core/src/", &["jraft-core/src/sync/"]),
    // Only the log writer uses the log storage.
    (
        "LogStorage",
        "jraft-core/src/",
        &["jraft-core/src/lib.rs", "jraft-core/src/worker/log/writer.rs", "jraft-core/src/memory/"],
    ),
    // The protobuf types must not appear in `jraft-core`.
    ("prost", "jraft-core/src/", &[]),
    ("pb", "jraft-core/src/", &[]),
];

fn restricted_name_uses(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for (word, scope, owners) in OWNERS {
        let others = files.iter().filter(|file| {
            file.is_rust()
                && !file.is_test()
                && file.path.starts_with(scope)
                && !owners.iter().any(|owner| file.path.starts_with(owner))
        });
        for file in others.filter(|file| has_word(file.non_test_code(), word)) {
            findings.push(format!("{} uses {word}, which is restricted to {owners:?}", file.path));
        }
    }
    findings
}

/// Reports uses of `std::fs` in the programs of `jraft-example`. They must use `fs_err`, whose
/// errors include the path.
fn std_fs_uses(files: &[Source]) -> Vec<String> {
    let programs = files.iter().filter(|file| {
        file.is_rust() && !file.is_test() && file.path.starts_with("jraft-example/src/")
    });
    let uses_std_fs = |file: &&Source| {
        let code = file.non_test_code();
        code.contains("std::fs") || code.contains("std::{fs")
    };
    programs.filter(uses_std_fs).map(|file| format!("{}: std::fs", file.path)).collect()
}

/// The layers of `jraft-core`. Each may import only those that follow it in this list.
const LAYERS: [&str; 16] = [
    "cli",
    "monitor",
    "backup",
    "admin",
    "client",
    "app",
    "command",
    "service",
    "node",
    "worker",
    "state_machine",
    "explain",
    "status",
    "memory",
    "timer",
    "sync",
];

fn upward_imports(files: &[Source]) -> Vec<String> {
    let layer_index = |dir: &str| LAYERS.iter().position(|layer| *layer == dir);
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && !file.is_test()) {
        let Some((dir, _)) =
            (file.path.strip_prefix("jraft-core/src/")).and_then(|path| path.split_once('/'))
        else {
            continue;
        };
        let Some(own_layer) = layer_index(dir) else {
            findings.push(format!("{}: {dir} is missing from the list of layers", file.path));
            continue;
        };
        for path in file.import_paths() {
            let other = path.strip_prefix("crate::").and_then(|path| path.split("::").next());
            if other.and_then(layer_index).is_some_and(|other| other < own_layer) {
                findings.push(format!(
                    "{} must not import {path}, which is in a higher layer",
                    file.path
                ));
            }
        }
    }
    findings
}

/// Each package, and the packages that its code, tests and manifest must not reference.
const PACKAGES: &[(&str, &[&str])] = &[
    (
        "jraft-core/spi/",
        &["jraft_core", "jraft_rpc", "jraft_storage", "jraft_example", "jraft_tests"],
    ),
    ("jraft-core/consensus/", &["jraft_core", "jraft_rpc", "jraft_storage"]),
    ("jraft-rpc/", &["jraft_core", "jraft_storage", "jraft_example", "jraft_tests"]),
    ("jraft-storage/", &["jraft_core", "jraft_rpc", "jraft_example", "jraft_tests"]),
    ("jraft-core/", &["jraft_example", "jraft_tests"]),
    ("jraft-example/", &["jraft_rpc", "jraft_storage", "jraft_spi", "jraft_tests"]),
    // Depending on `jraft_tests` would enable the simulator hooks in benchmarks.
    ("tests/bench/", &["jraft_rpc", "jraft_storage", "jraft_spi", "jraft_tests"]),
    // The tests of every layer depend on this package.
    ("tests/support/", &["jraft_core", "jraft_sim", "jraft_example", "jraft_tests"]),
];

fn forbidden_package_references(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for (dir, forbidden_names) in PACKAGES {
        for file in files.iter().filter(|file| file.path.starts_with(dir)) {
            let code = match file.path.rsplit('.').next() {
                Some("rs") => file.code.clone(),
                Some("toml") => without_hash_comments(&file.text).replace('-', "_"),
                _ => continue,
            };
            for forbidden in forbidden_names.iter().filter(|forbidden| has_word(&code, forbidden)) {
                if !is_admin_test_helper(file, forbidden) {
                    findings.push(format!("{} must not reference {forbidden}", file.path));
                }
            }
        }
    }
    findings
}

/// The tests of `jraft-admin` start whole groups with `jraft_tests`. That forms no cycle, because
/// no package depends on a binary.
fn is_admin_test_helper(file: &Source, package: &str) -> bool {
    let paths = ["jraft-core/admin/tests/", "jraft-core/admin/Cargo.toml"];
    package == "jraft_tests" && paths.iter().any(|path| file.path.starts_with(path))
}

fn without_hash_comments(toml: &str) -> String {
    toml.lines()
        .map(|line| line.split('#').next().unwrap_or_default())
        .collect::<Vec<_>>()
        .join("\n")
}

/// Reports each `select!` without `biased;`. Random polling order makes runs irreproducible.
fn unbiased_selects(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    let is_sample =
        |path: &str| path.starts_with("jraft-example") || path.starts_with("tests/suites/book/");
    for file in files.iter().filter(|file| file.is_rust() && !is_sample(&file.path)) {
        for (offset, _) in file.code.match_indices("select! {") {
            if !file.code[offset + "select! {".len()..].trim_start().starts_with("biased;") {
                findings.push(format!(
                    "{}:{}: `select!` without `biased;`",
                    file.path,
                    file.line_number(offset)
                ));
            }
        }
    }
    findings
}

#[test]
fn raft_core_imports_only_value_types() {
    assert_clean(&forbidden_uses_in_raft_core(repository()));
    for (count, sample) in [
        (2, "use jraft_spi::env::Clock as _;"),
        (1, "use jraft_spi::storage::LogReader;"),
        (2, "use parking_lot::Once;"),
        (2, "use tokio::sync::oneshot;"),
        (1, "use std::fs::File;"),
        (1, "fn f() { std::thread::yield_now() }"),
        (
            0,
            "use jraft_spi::{PeerId, Term};\n// async\n#[cfg(test)]\nmod tests {\nuse tokio::x;\n}",
        ),
    ] {
        assert_finds(
            count,
            "jraft-core/consensus/src/election/vote.rs",
            sample,
            forbidden_uses_in_raft_core,
        );
    }
    assert_finds(
        0,
        "jraft-core/consensus/src/effect.rs",
        "use tokio::sync::oneshot;",
        forbidden_uses_in_raft_core,
    );
    assert_finds(
        0,
        "jraft-core/src/node/driver.rs",
        "use tokio::sync::watch;",
        forbidden_uses_in_raft_core,
    );
}

#[test]
fn admission_only_calls_methods_of_raft_state() {
    assert_clean(&state_accesses_in_admission(repository()));
    for (count, sample) in [
        (1, "impl NodeState {}"),
        (1, "fn f(raft: &NodeState) {}"),
        (1, "fn f(state: &NodeState) { let NodeState { log, .. } = state; }"),
        (1, "fn f(state: &NodeState) { state.log.last(); }"),
        (1, "fn f(&self, state: &mut NodeState) { state\n.leadership = None; }"),
        (
            0,
            "use crate::node_state::NodeState;\nfn f(state: &NodeState) { state.last_log().index; }",
        ),
    ] {
        let path = "jraft-core/consensus/src/admission/hold.rs";
        assert_finds(count, path, sample, state_accesses_in_admission);
    }
}

#[test]
fn raft_state_does_not_depend_on_admission() {
    assert_clean(&dependencies_on_admission(repository()));
    for (count, file, sample) in [
        (1, "event.rs", "use super::admission::rounds::Round;"),
        (1, "role.rs", "fn f(hold: crate::admission::hold::Hold) {}"),
        (0, "lib.rs", "//! See admission.\npub mod admission;"),
        (0, "admission/hold.rs", "use crate::admission::Admission;"),
    ] {
        assert_finds(count, &format!("{RAFT_CORE}{file}"), sample, dependencies_on_admission);
    }
}

#[test]
fn only_owners_use_restricted_names() {
    assert_clean(&restricted_name_uses(repository()));
    let sample = "fn f(disk: &mut dyn LogStorage, net: jraft_rpc::X) {}";
    assert_finds(2, "jraft-core/src/worker/fsm.rs", sample, restricted_name_uses);
    assert_finds(1, "jraft-core/src/worker/log/writer.rs", sample, restricted_name_uses);
    assert_finds(0, "jraft-core/src/worker/fsm.rs", "// NodeState", restricted_name_uses);
    let sample = "use parking_lot::Mutex;";
    assert_finds(1, "jraft-core/src/timer/driver.rs", sample, restricted_name_uses);
    assert_finds(0, "jraft-core/src/sync/mod.rs", sample, restricted_name_uses);
}

#[test]
fn programs_use_fs_err() {
    assert_clean(&std_fs_uses(repository()));
    let path = "jraft-example/src/server.rs";
    assert_finds(1, path, "use std::fs;", std_fs_uses);
    assert_finds(0, path, "use fs_err as fs;", std_fs_uses);
}

#[test]
fn core_modules_respect_layer_order() {
    assert_clean(&upward_imports(repository()));
    for (count, path, sample) in [
        (1, "jraft-core/src/command/member.rs", "use crate::admin::CliService;"),
        (1, "jraft-core/src/timer/wheel.rs", "use crate::worker::{reader::ReadThread};"),
        (1, "jraft-core/src/worker/log/mod.rs", "use crate::node::Node;"),
        (0, "jraft-core/src/node/driver.rs", "use crate::worker::fsm::FsmCommand;"),
        (1, "jraft-core/src/attic/old.rs", "use std::fmt;"),
    ] {
        assert_finds(count, path, sample, upward_imports);
    }
}

#[test]
fn packages_depend_only_on_lower_layers() {
    assert_clean(&forbidden_package_references(repository()));
    assert_finds(1, "jraft-rpc/tests/x.rs", "use jraft_core::Node;", forbidden_package_references);
    assert_finds(1, "jraft-storage/Cargo.toml", "jraft-rpc = \"1\"", forbidden_package_references);
    assert_finds(1, "jraft-core/admin/src/x.rs", "use jraft_tests;", forbidden_package_references);
    assert_finds(0, "jraft-storage/src/x.rs", "//! Not jraft_core.", forbidden_package_references);
}

#[test]
fn every_select_is_biased() {
    assert_clean(&unbiased_selects(repository()));
    let sample = "async fn f() { tokio::select! {\n a = b => {} } }";
    assert_finds(1, "jraft-rpc/src/x.rs", sample, unbiased_selects);
}
