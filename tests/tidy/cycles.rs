//! Checks that there are no import cycles between the files of a package.
//!
//! `mod.rs` may import its children. A child may import items defined in `mod.rs`, unless `mod.rs`
//! imports that child. Importing an item that `mod.rs` re-exports counts as importing it from the
//! file that defines it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::source::{Source, words};
use super::{assert_clean, repository};

/// Maps each module path, such as `crate::server::slots`, to the modules that it imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

fn import_cycles(files: &[Source]) -> Vec<String> {
    let non_test_files = files.iter().filter(|file| file.is_rust() && !file.is_test());
    let roots = non_test_files.filter_map(|file| {
        file.path.strip_suffix("lib.rs").or_else(|| file.path.strip_suffix("main.rs"))
    });
    let dirs: BTreeSet<&str> = roots.collect();
    dirs.iter().flat_map(|dir| cycles(&imports(files, dir))).collect()
}

fn imports(files: &[Source], dir: &str) -> Imports {
    let files = files.iter().filter(|file| file.is_rust() && !file.is_test());
    let files = files.filter_map(|file| Some((file.path.strip_prefix(dir)?, file)));
    let modules: BTreeMap<String, &Source> =
        files.map(|(name, file)| (module_path(name), file)).collect();
    // Maps the path of each re-export to the path that it refers to.
    let mut reexports = BTreeMap::new();
    for (module, file) in &modules {
        for (path, is_public) in file.imports() {
            let name = path.rsplit("::").next().unwrap_or_default();
            let from = resolve(module, &path, &modules);
            if is_public && containing_module(&from, &modules).is_some() {
                reexports.insert(format!("{module}::{name}"), from);
            }
        }
    }
    let mut graph = Imports::new();
    for (module, file) in &modules {
        let private = file.imports().into_iter().filter(|(_, is_public)| !is_public);
        let paths = private.map(|(path, _)| path).chain(inline_paths(file));
        let paths = paths.map(|path| resolve(module, &path, &modules));
        let paths = paths.map(|path| reexports.get(&path).unwrap_or(&path).clone());
        let imported = paths.filter_map(|path| containing_module(&path, &modules));
        graph.insert(module.clone(), imported.filter(|other| other != module).collect());
    }
    graph
}

/// Maps `server/slots.rs` to `crate::server::slots`, and `server/mod.rs` to `crate::server`.
fn module_path(name: &str) -> String {
    let names = name.trim_end_matches(".rs").split('/');
    let names = names.filter(|name| !["mod", "lib", "main"].contains(name));
    names.fold("crate".to_owned(), |path, name| format!("{path}::{name}"))
}

/// Resolves a path used in `module` to one that starts at `crate`. Paths into other packages are
/// unchanged.
fn resolve(module: &str, path: &str, modules: &BTreeMap<String, &Source>) -> String {
    let (mut from, mut rest) = (module, path);
    while let Some(remainder) = rest.strip_prefix("super::") {
        (from, rest) = (from.rsplit_once("::").map_or("", |(parent, _)| parent), remainder);
    }
    rest = rest.strip_prefix("self::").unwrap_or(rest);
    let child = format!("{module}::{}", rest.split("::").next().unwrap_or_default());
    let had_self_or_super_prefix = rest.len() < path.len();
    if had_self_or_super_prefix || modules.contains_key(&child) {
        return format!("{from}::{rest}");
    }
    path.to_owned()
}

/// Returns the longest prefix of `path` that is one of `modules`.
fn containing_module(path: &str, modules: &BTreeMap<String, &Source>) -> Option<String> {
    let mut path = path;
    while !modules.contains_key(path) {
        path = path.rsplit_once("::")?.0;
    }
    Some(path.to_owned())
}

/// Returns the module-qualified paths outside `use` declarations, such as
/// `super::engine::WeakEngine`.
fn inline_paths(file: &Source) -> Vec<String> {
    let code = file.non_test_code();
    let starts = words(code).filter(|(offset, word)| {
        ["crate", "self", "super"].contains(word) && !code[..*offset].ends_with("::")
            // `pub(in crate::a)` restricts visibility and imports nothing.
            && !code[..*offset].ends_with("pub(in ")
    });
    let is_path_char = |char: char| char.is_alphanumeric() || char == '_' || char == ':';
    let paths = starts
        .map(|(offset, _)| code[offset..].split(|char| !is_path_char(char)).next().unwrap_or(""));
    // A path that ends with `::` is the start of `use a::{..}`, which `Source::imports` handles.
    paths.filter(|path| path.contains("::") && !path.ends_with("::")).map(str::to_owned).collect()
}

/// For each module that is part of an import cycle, returns the shortest such cycle.
fn cycles(imports: &Imports) -> Vec<String> {
    let mut cycles = BTreeMap::new();
    for start in imports.keys() {
        let mut chains = VecDeque::from([vec![start]]);
        let mut seen = BTreeSet::new();
        while let Some(chain) = chains.pop_front() {
            let last = chain[chain.len() - 1];
            for next in &imports[last] {
                if next == start {
                    let members: BTreeSet<_> = chain.iter().copied().collect();
                    let names = chain.iter().map(|name| name.as_str()).chain([start.as_str()]);
                    cycles.entry(members).or_insert_with(|| names.collect::<Vec<_>>().join(" -> "));
                } else if seen.insert(next) {
                    chains.push_back([&chain[..], &[next]].concat());
                }
            }
        }
    }
    cycles.into_values().collect()
}

#[test]
fn files_have_no_import_cycles() {
    assert_clean(&import_cycles(repository()));
    let check = |texts: [&str; 3]| {
        let names = ["mod", "a", "b"].map(|name| format!("jraft-rpc/src/server/{name}.rs"));
        let files = names.iter().zip(texts).map(|(name, text)| Source::new(name, text));
        let root = Source::new("jraft-rpc/src/lib.rs", "");
        import_cycles(&files.chain([root]).collect::<Vec<_>>())
    };
    let reexporting = "mod a;\nmod b;\npub use a::A;\npub(crate) use b::{B, C as D};";
    for (cycle_count, texts) in [
        // The texts are those of `mod.rs`, `a.rs` and `b.rs`. `Own` is an item defined in `mod.rs`.
        (0, ["mod a;\nuse a::A;", "use super::b::B;", "fn f() { self::c() }"]),
        (1, ["", "use super::b::B;", "use crate::server::{a::A};"]),
        (1, ["", "use super::b::{B, C};", "fn f() -> super::a::A {}"]),
        (1, ["mod a;\nuse a::A;", "use super::Own;", ""]),
        (0, ["mod a;\nuse a::A;", "pub(in crate::server) struct A;", ""]),
        (1, ["mod a;\nuse self::a::A;", "use super::b::B;", "use super::Own;"]),
        (0, [reexporting, "use super::Own;", "use super::A;"]),
        (1, [reexporting, "use super::B;", "use super::A;"]),
        (0, ["", "use super::b::B;", "#[cfg(test)]\nmod tests {\nuse super::super::a::A;\n}"]),
    ] {
        assert_eq!(check(texts).len(), cycle_count, "{texts:?}: {:?}", check(texts));
    }
}
