"""Reads `tests/parts.toml`, which sorts the test modules into the parts of `.ci/release`."""

import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache
from typing import Final

from capabilities.rules.product import ROOT

TESTS: Final = ROOT / "tests"


@dataclass(frozen=True, slots=True)
class Part:
    """The tests of one subject. `tests/parts.toml` explains the fields."""

    name: str
    about: str
    modules: Sequence[str]
    packages: Sequence[str] = ()
    sites: int = 1
    exclusive: bool = False
    database: str = "sqlite"
    engine: str | None = None

    @property
    def is_repeat(self) -> bool:
        """Whether it runs modules of other parts again, on another database or engine."""
        return self.database != "sqlite" or self.engine is not None

    def matches(self, module: str) -> bool:
        """Say whether one of its patterns matches the module."""
        return any(fnmatchcase(module, pattern) for pattern in self.modules)


@dataclass(frozen=True, slots=True)
class PartsFile:
    """The whole file."""

    parts: Mapping[str, Part]

    def find_parts(self, module: str) -> list[Part]:
        """Return the first part that matches the module, and the parts that repeat it."""
        matching = [part for part in self.parts.values() if part.matches(module)]
        subjects = [part for part in matching if not part.is_repeat]
        return subjects[:1] + [part for part in matching if part.is_repeat]


@cache
def load_parts() -> PartsFile:
    """Return what the file says."""
    document = tomllib.loads((TESTS / "parts.toml").read_text(encoding="utf-8"))
    parts = {name: Part(name, **fields) for name, fields in document["release"].items()}
    return PartsFile(parts)


def list_modules() -> list[str]:
    """Return the paths of all test modules, relative to `tests/`."""
    paths = (path for path in TESTS.rglob("test_*.py") if "node_modules" not in path.parts)
    return sorted(str(path.relative_to(TESTS)) for path in paths)


def read_source(module: str) -> str:
    """Return the text of a test module."""
    return (TESTS / module).read_text(encoding="utf-8")
