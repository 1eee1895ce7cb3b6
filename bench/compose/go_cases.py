"""The compose files in the Go tests of a checkout of compose-go, the library with which Docker Compose reads them."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

# These expand aliases until Compose has no memory left.
_STRESS = re.compile(r"AliasBomb|AliasNodePreservation|VisitCounter|LargeLegitimate")
_DECLARATION = re.compile(r"^(?:func|var|const) (\w+)", re.MULTILINE)
_RAW_STRING = re.compile(r"`([^`]*)`")
_COMPOSE = re.compile(r"^\s*(?:services|include|volumes|networks|configs|secrets|models):", re.MULTILINE)
_MERGES = re.compile(r"merge|override|reset|multiple", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Case:
    """The texts of files that are merged in this order, or else a `file` below the folder `loader`."""

    name: str
    texts: tuple[str, ...] = ()
    file: str = ""


def cases(checkout: Path) -> list[Case]:
    """Return each different case once: the files and texts of the tests, and the pairs that they merge."""
    loader = checkout / "loader"
    cases_by_key: dict[tuple[str, ...], Case] = {}
    for source in sorted([*loader.rglob("*_test.go"), *checkout.glob("override/*_test.go")]):
        for case in _of_source(source):
            cases_by_key.setdefault(case.texts, case)
    files = (str(file.relative_to(loader)) for file in sorted(loader.glob("testdata/**/*.yaml")))
    return [*cases_by_key.values(), *(Case(file, file=file) for file in files)]


def _of_source(source: Path) -> Iterator[Case]:
    _, *pieces = _DECLARATION.split(source.read_text(encoding="utf-8"))
    for name, body in zip(pieces[::2], pieces[1::2], strict=True):
        if _STRESS.search(name):
            continue
        texts = [text for text in _RAW_STRING.findall(body) if _COMPOSE.search(text)]
        for index, text in enumerate(texts, 1):
            yield Case(f"{name}/{index}", (text,))
        # The tests of the merge give a file, the one over it, and the result.
        step = 3 if source.parent.name == "override" else 1
        if _MERGES.search(f"{source.name} {name}"):
            for index, pair in list(enumerate(pairwise(texts), 1))[::step]:
                yield Case(f"{name}/{index}+{index + 1}", pair)
