#!/usr/bin/env python3
"""Follows the tutorial and the tasks of the book, as a reader would.

All pages run in one shell, in the order of docs/SUMMARY.md. A task runs if it has a setup comment.
The words after the three backticks of a code block say what to do with it:

  sh                  Run it. Every command must succeed.
  sh fails            Run it. A command must fail.
  sh skip             Ignore it, for example because it needs several machines.
  LANG file=PATH      Write it to that file. With append=PATH, add it to the end.
  text                Directly after a command: its exact standard output.
  text excerpt        A part of that output.
  text varies         Output that depends on timing. Only its first word is compared, without digits.

A comment <!-- setup: COMMANDS --> runs commands that the reader does not see. It can use the functions
in tests/book/setup.sh.

Needs bash, curl, a C compiler, and the ports 8081-8086, 9001-9006 and 9090.

examples:
  follow.py                                              everything, in a temporary directory
  follow.py --dir /tmp/book                              keep the project
  follow.py --dir /tmp/book --update tasks/backup.md     reuse it, and rewrite the output of one page
"""

import argparse
import contextlib
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
BUILD_TIMEOUT_SECONDS = 1800
COMMAND_TIMEOUT_SECONDS = 120
STEP = re.compile(
    r"<!--\ setup:\ (?P<setup>.*?)\ -->"
    r"|^(?P<indent>\ *)```(?P<info>[^\n]+)\n(?P<code>.*?)^\ *```\n"
    r"(?:\n\ *```text\ ?(?P<comparison>\w*)\n(?P<output>.*?)^\ *```\n)?",
    re.MULTILINE | re.DOTALL,
)


class Failure(Exception):
    pass


class Shell:
    """One bash process, which keeps its variables, functions and directory between blocks."""

    def __init__(self, directory):
        self.script = directory / "block.sh"
        self.output = directory / "block.out"
        self.errors = directory / "block.err"
        target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
        environment = os.environ | {
            "CARGO_INSTALL_ROOT": str(directory),
            "CARGO_BUILD_BUILD_DIR": str(target / "tutorial"),
            "CARGO_TERM_COLOR": "never",
            "PATH": f"{directory}/bin:{os.environ['PATH']}",
        }
        environment.pop("CARGO_TARGET_DIR", None)
        self.process = subprocess.Popen(
            ["bash"],
            cwd=directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.run(f"source '{ROOT}/tests/book/setup.sh'")

    def run(self, commands, must_fail=False):
        """Returns the standard output of the commands."""
        self.script.write_text(commands)
        print(
            "failed=0; set -E; trap failed=1 ERR",
            f"source '{self.script}' >'{self.output}' 2>'{self.errors}' </dev/null",
            "echo $failed",
            sep="\n",
            file=self.process.stdin,
            flush=True,
        )
        timeout = BUILD_TIMEOUT_SECONDS if "cargo" in commands else COMMAND_TIMEOUT_SECONDS
        ready, _, _ = select.select([self.process.stdout], [], [], timeout)
        output = self.output.read_text()
        details = f"{commands}\n{output}{self.errors.read_text()}"
        if not ready:
            raise Failure(f"timed out:\n{details}")
        has_failed = self.process.stdout.readline() != "0\n"
        if has_failed != must_fail:
            raise Failure(f"{'failed' if has_failed else 'did not fail'}:\n{details}")
        return output

    def write(self, path, text, mode):
        with open(Path(self.run("pwd").strip()) / path, mode) as file:
            file.write(text)

    def close(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def matches(comparison, shown, actual):
    if comparison == "excerpt":
        return shown.rstrip("\n") in actual
    if comparison == "varies":
        return first_word(shown) == first_word(actual)
    return shown == actual


def first_word(text):
    return re.sub(r"\d", "", text).split()[:1]


def execute(shell, step):
    """Returns the output of a step, or None if it has no command for the reader."""
    if step["setup"]:
        shell.run(step["setup"])
        return None
    code = textwrap.dedent(step["code"])
    if destination := re.search(r" (file|append)=(\S+)", step["info"]):
        shell.write(destination[2], code, "w" if destination[1] == "file" else "a")
    elif step["info"] in ("sh", "sh fails"):
        print(f"  $ {code.splitlines()[0]}", flush=True)
        return shell.run(code, must_fail=step["info"] == "sh fails")
    return None


def follow(shell, page, update):
    text = page.read_text()
    replacements = []
    for step in STEP.finditer(text):
        actual = execute(shell, step)
        if actual is None or step["output"] is None:
            continue
        shown = textwrap.dedent(step["output"])
        if update and step["comparison"] != "excerpt":
            replacements.append((step.span("output"), textwrap.indent(actual, step["indent"])))
        elif not matches(step["comparison"], shown, actual):
            raise Failure(f"the page shows:\n{shown}\nbut the output is:\n{actual}")
    for (start, end), output in reversed(replacements):
        text = text[:start] + output + text[end:]
    if replacements:
        page.write_text(text)


def all_pages():
    pages = re.findall(r"\]\((.*)\)", (DOCS / "SUMMARY.md").read_text())
    return [
        page
        for page in pages
        if page.startswith("tutorial/") or "<!-- setup:" in (DOCS / page).read_text()
    ]


def follow_all(directory, pages, update):
    directory.mkdir(exist_ok=True)
    clone = directory / "jraft-rs"
    if not clone.is_symlink():
        if any(directory.iterdir()):
            raise Failure(f"{directory} is not empty, and not from an earlier run")
        clone.symlink_to(ROOT)
    with contextlib.closing(Shell(directory)) as shell:
        if pages[0] == "tutorial/README.md":
            shutil.rmtree(directory / "notes", ignore_errors=True)
        else:
            shell.run("cd notes && source processes.sh && rm -f *.pid")
        for number, page in enumerate(pages, 1):
            print(f"[{number}/{len(pages)}] {page}", flush=True)
            follow(shell, DOCS / page, update)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("pages", nargs="*", help="paths below docs (default: all)")
    parser.add_argument("--dir", type=Path, help="work in this directory, outside the repository")
    parser.add_argument("--update", action="store_true", help="write the output into the pages")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        try:
            follow_all(Path(args.dir or temporary).resolve(), args.pages or all_pages(), args.update)
        except (Failure, OSError) as error:
            sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
