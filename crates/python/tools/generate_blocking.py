"""Generates the package `blocking` from the package `_asyncio`. `--check` only compares."""

import re
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent.parent / "python" / "peerchannel"

HEADER = """\
# Generated from _asyncio/{name} by tools/generate_blocking.py. Do not edit.
# fmt: off
"""

PACKAGE_DOCSTRING = '''\
"""The interface of `peerchannel` without asyncio.

Calls release the GIL while they wait, and Ctrl-C interrupts them.
Messages, options and exceptions are shared with the `peerchannel` module.
"""
'''

REPLACEMENTS = [
    (r'\A"""The asyncio interface\..*?"""\n', PACKAGE_DOCSTRING),
    (r"^[^\n]*  # asyncio\n", ""),
    (r"\n\n\n(?=    )", "\n"),
    (r"\ban `async ", "a `"),
    (r"\b(async|await) ", ""),
    (r"^from \.\._(loop|tasks) ", "from .._threads "),
    (r"__a(enter|exit|iter|next)__", r"__\1__"),
    (r"\banext\(", "next("),
    (r"\b(Stop)?Async(?=Iter)", r"\1"),
]


def translate(source: Path) -> str:
    text = source.read_text(encoding="utf-8")
    for pattern, replacement in REPLACEMENTS:
        text = re.sub(pattern, replacement, text, flags=re.MULTILINE | re.DOTALL)
    return HEADER.format(name=source.name) + text


def main() -> None:
    folder = PACKAGE / "blocking"
    wanted = {folder / file.name: translate(file) for file in (PACKAGE / "_asyncio").glob("*.py")}
    found = {file: file.read_text(encoding="utf-8") for file in folder.glob("*.py")}
    if sys.argv[1:] != ["--check"]:
        folder.mkdir(exist_ok=True)
        for file in found.keys() - wanted.keys():
            file.unlink()
        for file, text in wanted.items():
            file.write_text(text, encoding="utf-8", newline="\n")
    elif found != wanted:
        sys.exit(f"{folder} is out of date: run python {__file__}")


if __name__ == "__main__":
    main()
