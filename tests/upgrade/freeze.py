#!/usr/bin/env python3
"""Adds the documented programs of a commit to tests/releases, as a Cargo workspace of their own.

They come from its README, its book, its examples and its API documentation. `.ci/run programs`
compiles them with the working tree. A copy that exists is never replaced.

example:
  tests/upgrade/freeze.py HEAD
"""

import argparse
import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

from harness import RELEASES, ROOT, CheckError, pin, require, run, short_hash

# The crates whose documented modules are stable, with their directories.
CRATES = {
    "core": "jraft-core",
    "cluster": "jraft-core/cluster",
    "db": "jraft-core/db",
    "sim": "jraft-core/sim",
}
# The crates whose types jraft-core re-exports.
INNER_CRATES = ["consensus", "rpc", "spi", "storage"]
UNSTABLE_PATH = re.compile(r"jraft_(consensus|example|rpc|spi|storage)\b|::(internal|timer)::")
TUTORIAL = ["application", "single-node", "three-members", "second-release", "sharded-cluster"]
DOC_LINE = re.compile(r'^ *(?://[/!] ?(.*\n)|#\[doc = include_str!\("(.*)"\)\])', re.MULTILINE)
FENCE = re.compile(r"^( *)```(?P<info>[^\n]*)\n(?P<code>.*?)^\1```$", re.MULTILINE | re.DOTALL)

WORKSPACE = """\
[workspace]
members = ["book", "readme", "tutorial-1", "tutorial-2"]
resolver = "3"

# Most samples are only compiled.
[workspace.lints]
rust.unused = "allow"
cargo.unused_dependencies = "allow"

# The same as that of jraft, so that the dependencies are compiled once.
[profile.dev]
debug = false
incremental = false
"""
README_DEPENDENCIES = """\
jraft-core = { path = "../../../../jraft-core" }
serde = { version = "1", features = ["derive"] }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
"""
TUTORIAL_DEPENDENCIES = """\
axum = { version = "0.8", default-features = false, features = ["http1", "json", "query", "tokio"] }
clap = { version = "4", features = ["derive"] }
jraft-cluster = { path = "../../../../jraft-core/cluster", features = ["cli"] }
jraft-core = { path = "../../../../jraft-core" }
jraft-db = { path = "../../../../jraft-core/db", features = ["sqlite"] }
serde = { version = "1", features = ["derive"] }
serde_json = "1"
tokio = { version = "1", features = ["full"] }
"""
BOOK_DEPENDENCIES = TUTORIAL_DEPENDENCIES.replace(
    'jraft-core" }',
    'jraft-core", features = ["grpc", "http", "prometheus-client", "tls", "tracing"] }',
) + textwrap.dedent("""\
    anyhow = "1"
    bytes = "1"
    futures-util = "0.3"
    jraft-sim = { path = "../../../../jraft-core/sim" }
    parking_lot = "0.12"
    prometheus-client = "0.26"
    redb = "5"
    slog = "2"
    tempfile = "3"
    toml = "1"
    tracing = "0.1"
    """)


class Commit:
    """The files of a commit."""

    def __init__(self, name: str) -> None:
        self.name = short_hash(name)

    def read(self, path: str) -> str:
        return run("git", "-C", ROOT, "show", f"{self.name}:{path}").stdout

    def rust_files(self, directory: str) -> list[str]:
        listing = run("git", "-C", ROOT, "ls-tree", "-r", "--name-only", self.name, directory)
        return [path for path in listing.stdout.split() if path.endswith(".rs")]

    def rust_blocks(self, page: str) -> Iterator[tuple[str, str]]:
        for block in FENCE.finditer(self.read(page)):
            if block["info"].startswith("rust"):
                yield block["info"], textwrap.dedent(block["code"])


def manifest(name: str, dependencies: str, library: str = "") -> str:
    package = f'[package]\nname = "{name}"\nedition = "2024"\n'
    return f"{package}{library}\n[lints]\nworkspace = true\n\n[dependencies]\n{dependencies}"


def readme(commit: Commit) -> dict[str, str]:
    counter, *samples = (code for _, code in commit.rust_blocks("README.md"))
    return {
        "readme/Cargo.toml": manifest("readme", README_DEPENDENCIES),
        "readme/src/main.rs": counter,
        "readme/src/lib.rs": "".join(as_module(*sample) for sample in enumerate(samples)),
    }


def tutorial(commit: Commit) -> dict[str, str]:
    """Returns the project before its second release, and at the end."""
    files: dict[str, str] = {}
    project: dict[str, str] = {}

    def save(name: str) -> None:
        project["Cargo.toml"] = manifest(name, TUTORIAL_DEPENDENCIES, '\n[lib]\nname = "notes"\n')
        files.update({f"{name}/{path}": code for path, code in project.items()})

    for page in TUTORIAL:
        if page == "second-release":
            save("tutorial-1")
        for info, code in commit.rust_blocks(f"docs/tutorial/{page}.md"):
            action, path = info.split()[1].split("=")
            project[path] = project[path] + code if action == "append" else code
    save("tutorial-2")
    return files


def book(commit: Commit) -> dict[str, str]:
    files = {
        "book/Cargo.toml": manifest("book", BOOK_DEPENDENCIES),
        "book/src/lib.rs": links_to_all_names(commit),
        "book/tests/api.rs": api_examples(commit),
    }
    # In older commits, the complete programs have a page of their own.
    pages = run("git", "-C", ROOT, "ls-tree", commit.name, "docs/develop/").stdout
    page = "programs" if "/programs." in pages else "README"
    for number, (_, code) in enumerate(commit.rust_blocks(f"docs/develop/{page}.md"), 1):
        files[f"book/src/bin/program{number}.rs"] = code
    for path in commit.rust_files("jraft-example/examples"):
        # The example `otel` needs a large number of other crates.
        if not UNSTABLE_PATH.search(code := commit.read(path)) and not path.endswith("otel.rs"):
            files[f"book/examples/{Path(path).name}"] = code
    for path in commit.rust_files("tests/suites/book"):
        code = commit.read(path).replace("../../../jraft-example/", "../../")
        code = code.replace("crate::book::", "crate::")
        files[f"book/tests/samples/{Path(path).name.replace('mod.rs', 'main.rs')}"] = code
    return files


def as_module(number: int, code: str) -> str:
    return f"mod example{number} {{\n{code}}}\n\n"


def documentation(commit: Commit, path: str) -> str:
    """Returns the doc comments of a file, with the texts that they include."""
    parts = DOC_LINE.findall(commit.read(path))
    return "".join(line or commit.read(str(Path(path).with_name(name))) for line, name in parts)


def api_examples(commit: Commit) -> str:
    """Returns the examples in the doc comments, completed as rustdoc would."""
    modules: list[str] = []
    for path in (path for crate in CRATES.values() for path in commit.rust_files(f"{crate}/src")):
        for block in FENCE.finditer(documentation(commit, path)):
            code = re.sub(r"(?m)^ *#( |$)", "", block["code"])
            code = re.sub(r"#\[cfg\(feature = .*?\)\]", "", code)
            if block["info"] not in ("", "rust", "no_run") or UNSTABLE_PATH.search(code):
                continue
            if "fn main(" not in code:
                has_result = code.rstrip().endswith("(())")
                result = " -> Result<(), impl std::fmt::Debug>" if has_result else ""
                code = f"fn main(){result} {{\n{code}}}\n"
            modules.append(f"// From {path}.\n{as_module(len(modules), code)}")
    return "".join(modules)


def listed_items(commit: Commit, crate: str) -> Iterator[tuple[str, str]]:
    """Yields the kind and the path of each public item, except in implementations of traits."""
    is_in_trait_impl = False
    for line in commit.read(f".ci/public-api/jraft-{crate}.txt").splitlines():
        line = re.sub(r"^(#\[.*?\] )+", "", line)
        if line.startswith("impl"):
            is_in_trait_impl = " for " in line
            continue
        while (plain := re.sub(r"<[^<>]*>", "", line)) != line:
            line = plain
        item = re.match(r"pub (?:const (?=fn)|async )*(?:(\w+) )?(jraft_\w+(?:::\w+)*)(: )?", line)
        if not item:
            continue
        kind = item[1] or ("field" if item[3] else "variant")
        is_in_trait_impl &= kind in ("fn", "type", "const") and item[2].split("::")[-2][0].isupper()
        if not is_in_trait_impl:
            yield kind, item[2]


def links_to_all_names(commit: Commit) -> str:
    """Returns a crate whose documentation links to every documented name, which rustdoc checks."""
    items = [item for crate in CRATES for item in listed_items(commit, crate)]
    re_exports = {path.split("::")[-1]: path for kind, path in items if kind == "use"}
    for crate in INNER_CRATES:
        for kind, path in listed_items(commit, crate):
            member = re.search(r"::([A-Z]\w*)(::.*)", path)
            if member and member[1] in re_exports:
                items.append((kind, re_exports[member[1]] + member[2]))
    # A function can have the name of a field or a module.
    prefixes = {"fn": "fn@", "field": "field@", "mod": "mod@"}
    links = {f"//! - [`{prefixes.get(kind, '')}{path}`]\n" for kind, path in items}
    return "".join(sorted(links)) + "#![deny(rustdoc::broken_intra_doc_links)]\n"


def freeze(commit: Commit) -> None:
    directory = RELEASES / commit.name
    require(not directory.exists(), f"{directory} exists, and must never be replaced")
    files = {"Cargo.toml": WORKSPACE} | readme(commit) | tutorial(commit) | book(commit)
    for name, text in sorted(files.items()):
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        pin(path)
    print(f"added {len(files)} files in {directory}")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("commit", help="the commit whose documents have the programs")
    try:
        freeze(Commit(parser.parse_args().commit))
    except CheckError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
