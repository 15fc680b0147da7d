#!/usr/bin/env python3
"""An mdBook preprocessor that points links to source files at the repository.

The pages use relative links, which work in a repository browser. The rendered book has only the files
below docs, so any other link gets the prefix JRAFT_SOURCE_URL (default: this checkout).
"""

import json
import os
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SOURCE_URL = os.environ.get("JRAFT_SOURCE_URL", ROOT.as_uri())
# The relative path in an inline link, or in the definition of a reference.
LINK = re.compile(r"(\]\(|^\[[^\]]+\]: )([\w./-]+)(?=[)#\n])", re.MULTILINE)


def rewrite(link, directory):
    target = (directory / link[2]).resolve()
    is_in_book = target.is_relative_to(DOCS) and target.is_file() and target.name != "SUMMARY.md"
    return link[0] if is_in_book else f"{link[1]}{SOURCE_URL}/{target.relative_to(ROOT)}"


def rewrite_chapters(items):
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        directory = (DOCS / chapter["source_path"]).parent
        chapter["content"] = LINK.sub(lambda link: rewrite(link, directory), chapter["content"])
        rewrite_chapters(chapter["sub_items"])


if __name__ == "__main__" and sys.argv[1:2] != ["supports"]:
    _context, book = json.load(sys.stdin)
    rewrite_chapters(book["items"])
    json.dump(book, sys.stdout)
