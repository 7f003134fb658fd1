"""Reports breaking changes of the package's public API.

Usage: check_api.py OLD NEW, where each is a folder that contains the `peerchannel` package.
Nothing is imported: the native module is read from its stub, which the tests compare with it.
"""

import sys
from collections.abc import Iterator

import griffe


def load(folder: str) -> griffe.Object | griffe.Alias:
    return griffe.load(
        "peerchannel", search_paths=[folder], allow_inspection=False, resolve_aliases=True
    )


def is_moved_base(breakage: griffe.Breakage) -> bool:
    """Whether a "removed" base is still a base, and can still be imported from its old path.

    Griffe identifies a base by the module that defines it, even if that module is private.
    """
    if not isinstance(breakage, griffe.ClassRemovedBaseBreakage):
        return False
    derived = breakage.obj
    assert isinstance(derived, griffe.Class)
    try:
        moved = [derived.modules_collection[base.canonical_path] for base in breakage.old_value]
    except KeyError:
        return False
    bases = {base.canonical_path for base in derived.resolved_bases}
    return all(base.canonical_path in bases for base in moved)


def breakages(old: str, new: str) -> Iterator[str]:
    for breakage in griffe.find_breaking_changes(load(old), load(new)):
        if not is_moved_base(breakage):
            yield f"{breakage.obj.path}: {breakage.explain()}"


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    if found := list(breakages(sys.argv[1], sys.argv[2])):
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main()
