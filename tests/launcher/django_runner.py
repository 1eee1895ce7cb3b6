"""Django's test runner for `manage.py test`. It runs pytest, whose tests have homes of their own."""

from argparse import ArgumentParser
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError
from django.test.runner import DiscoverRunner

from capabilities.rules.product import ROOT
from tests.launcher.pytest_run import run_pytest

NEEDED = ("pytest", "pytest_django", "xdist", "hypothesis", "playwright")


class Runner:
    """Translates Django's options to pytest's. Those without a counterpart, such as --keepdb, change nothing."""

    def __init__(self, **options: Any) -> None:
        self._options = options

    @classmethod
    def add_arguments(cls, parser: ArgumentParser) -> None:
        """Accept the options of Django's own runner."""
        DiscoverRunner.add_arguments(parser)

    def run_tests(self, labels: Sequence[str]) -> int:
        """Run the tests that the labels name, or the quick suite; return 0 if they pass."""
        if not all(map(find_spec, NEEDED)):
            raise CommandError("the tests need more packages: pip install -r requirements/dev.txt")
        return run_pytest(self.arguments(labels))

    def arguments(self, labels: Sequence[str]) -> list[str]:
        """Return pytest's arguments."""
        given = self._options
        found = [_path_of(label) for label in labels]
        found += {0: ["-q"], 1: [], 2: ["-vv"], 3: ["-vvv"]}[given.get("verbosity", 1)]
        found += [flag for name, flag in (("failfast", "-x"), ("pdb", "--pdb")) if given.get(name)]
        # Django has put a star at both ends of a pattern without one.
        if patterns := given.get("test_name_patterns"):
            found += ["-k", " or ".join(" and ".join(filter(None, one.split("*"))) for one in patterns)]
        tags = [f"({' or '.join(given['tags'])})"] if given.get("tags") else []
        if tags := tags + [f"not {tag}" for tag in given.get("exclude_tags") or ()]:
            found += ["-m", " and ".join(tags)]
        if given.get("parallel") or labels:
            found.append(f"-n{given.get('parallel') or 0}")
        return found


def _path_of(label: str) -> str:
    """Return pytest's name for a path, a room such as `node`, or a dotted name of a module or a test."""
    file, _, test = label.partition("::")
    if (ROOT / "tests" / "unit" / file).is_dir() and file.isidentifier():
        return f"tests/unit/{file}"
    if (path := Path(file).absolute()).exists() and path.is_relative_to(ROOT):
        inside = path.relative_to(ROOT)
        return "::".join(filter(None, [str(inside) if inside.parts else "tests", test]))
    parts = label.split(".")
    if ROOT.joinpath(*parts).is_dir():
        return "/".join(parts)
    for count in range(len(parts), 0, -1):
        if (ROOT / (module := f"{'/'.join(parts[:count])}.py")).is_file():
            return "::".join([module, *parts[count:]])
    raise CommandError(f"no tests are called {label}; give a path, or a name such as tests.unit.test_docs")
