"""Reads `tests/parts.toml`, which says in which run each test is."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache
from typing import Final

from capabilities.rules.product import ROOT
from capabilities.rules.refusal import Refusal

TESTS: Final = ROOT / "tests"
# The two steps of `./dms test`, and the word for all parts of `.ci/release`.
GUARDS, QUICK, ALL = "guards", "quick", "all"
UNIT: Final = "unit/"


@dataclass(frozen=True, slots=True)
class Suite:
    """A part of `.ci/release`. `modules` has patterns of paths below `tests/`.

    A part with a `database` or an `engine` repeats tests of other runs with that one.
    `sites`: so many run in each of its tests, which leaves room for fewer of them at once.
    """

    name: str
    about: str
    modules: Sequence[str]
    database: str = "sqlite"
    engine: str | None = None
    sites: int = 1

    @property
    def repeats(self) -> bool:
        """Whether its tests belong to other runs, too."""
        return self.database != "sqlite" or self.engine is not None

    def matches(self, module: str) -> bool:
        """Say whether one of its patterns matches the module."""
        return any(fnmatchcase(module, pattern) for pattern in self.modules)


@dataclass(frozen=True, slots=True)
class Parts:
    """The whole file. `guards` and `real` name modules, or single tests as `module::test`."""

    guards: Sequence[str]
    real: Sequence[str]
    release: Mapping[str, Suite]

    def subject_of(self, module: str) -> str | None:
        """Return the part to which a module belongs, which is the first that matches; None if there is none."""
        return next(
            (one.name for one in self.release.values() if not one.repeats and one.matches(module)), None
        )

    def has_module(self, run: str, module: str) -> bool:
        """Say whether a run may have tests of the module."""
        if run == GUARDS:
            return module in _modules(self.guards)
        if run == QUICK:
            return module.startswith(UNIT) or module in _modules(self.real)
        part = self.release[run]
        return part.matches(module) if part.repeats else self.subject_of(module) == run

    def has_test(self, run: str, module: str, test: str, *, long: bool, sampled: bool) -> bool:
        """Say whether a run has a test. A `sampled` one tries more examples in a part than in `./dms test`.

        A part runs a module with real things whole, because a test there may continue the work of the one before.
        """
        names = {module, f"{module}::{test}", f"{module}::{test.partition('[')[0]}"}
        guard, unit = not long and not names.isdisjoint(self.guards), module.startswith(UNIT)
        if run == GUARDS:
            return guard
        if run == QUICK:
            return not (guard or long) if unit else not names.isdisjoint(self.real)
        return self.has_module(run, module) and (self.release[run].repeats or not unit or long or sampled)

    def named(self, names: Sequence[str]) -> list[Suite]:
        """Return the parts with these names. Refusal lists the names that exist."""
        if unknown := [name for name in names if name not in (ALL, *self.release)]:
            raise Refusal(
                "unknown_part",
                f"the tests have no part {unknown[0]}",
                hint=f"name {ALL}, or some of: {', '.join(self.release)}",
            )
        return [self.release[name] for name in (self.release if ALL in names else dict.fromkeys(names))]


def _modules(names: Sequence[str]) -> set[str]:
    return {name.partition("::")[0] for name in names}


@cache
def parts() -> Parts:
    """Return what the file says."""
    document = tomllib.loads((TESTS / "parts.toml").read_text(encoding="utf-8"))
    release = {name: Suite(name, **fields) for name, fields in document["release"].items()}
    return Parts(document["guards"], document["real"], release)
