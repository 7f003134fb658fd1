"""Generates `peerchannel/blocking.py` from `peerchannel/_asyncio.py`. `--check` only compares."""

import re
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent.parent / "python" / "peerchannel"

HEADER = '''\
# Generated from _asyncio.py by tools/generate_blocking.py. Do not edit.
# fmt: off
"""The interface of `peerchannel` without asyncio.

Calls release the GIL while they wait, and Ctrl-C interrupts them.
Messages, options and exceptions are shared with the `peerchannel` module.
"""
'''

REPLACEMENTS = [
    (r'\A""".*?"""\n', HEADER),
    (r"^[^\n]*  # asyncio\n", ""),
    (r"\n\n\n(?=    )", "\n"),
    (r"\ban `async ", "a `"),
    (r"\b(async|await) ", ""),
    (r"\bfinish\(", "Pending.wait("),
    (r"__a(enter|exit|iter|next)__", r"__\1__"),
    (r"\b(Stop)?Async(?=Iter)", r"\1"),
]


def main() -> None:
    text = (PACKAGE / "_asyncio.py").read_text(encoding="utf-8")
    for pattern, replacement in REPLACEMENTS:
        text = re.sub(pattern, replacement, text, flags=re.MULTILINE | re.DOTALL)
    output = PACKAGE / "blocking.py"
    if sys.argv[1:] != ["--check"]:
        output.write_text(text, encoding="utf-8", newline="\n")
    elif output.read_text(encoding="utf-8") != text:
        sys.exit(f"{output} is out of date: run python {__file__}")


if __name__ == "__main__":
    main()
