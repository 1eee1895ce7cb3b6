"""Finds the paths in the words of a command."""

import posixpath
from collections.abc import Iterator, Sequence
from itertools import pairwise


def iter_argument_paths(command: Sequence[str], *, mount: str, workdir: str) -> Iterator[tuple[str, bool]]:
    """Yield the paths that a command may name, and whether each may be a pattern, such as data/*.csv.

    The command finds the folder at `mount`, and starts in `workdir`. That and the folders above it are no such paths:
    `ls .` asks for no ignored file.
    """
    start = posixpath.normpath(posixpath.join(mount, workdir))
    for word in set(_iter_possible_paths(command)):
        place = posixpath.normpath(posixpath.join(start, word))
        if "\0" in word or not place.startswith(f"{mount}/") or f"{start}/".startswith(f"{place}/"):
            continue
        path = place.removeprefix(f"{mount}/")
        yield path, "*" in path and "/" in word and "*" not in word.partition("/")[0]


def _iter_possible_paths(words: Sequence[str]) -> Iterator[str]:
    """Yield the words, the values of options, and the files of `python -m`."""
    for word in words:
        yield from (word, word.partition("=")[2])
    for option, value in pairwise(words):
        if option == "-m":
            module = value.replace(".", "/")
            yield from (f"{module}.py", f"{module}/__main__.py")
