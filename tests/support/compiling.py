"""Compile all tests as pytest does, and read the constants that hypothesis tries, before the first process needs them.

In a fresh checkout each process of a run would do this for itself, which takes longer than collecting the tests. What
this leaves out or cannot do, the processes still do: it only fills the caches of pytest and hypothesis. Neither has a
public call for it.
"""

import compileall
import os
import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from types import ModuleType, SimpleNamespace

from _pytest.assertion import rewrite
from hypothesis.internal.constants_ast import constants_from_module

from capabilities.rules.product import ROOT
from dmsweb.launch.bytecode import PACKAGES
from tests.support.suites import is_outside_suite

NO_TRACE = SimpleNamespace(trace=lambda text: None)


def compile_all(paths: Sequence[Path]) -> None:
    """Compile those of the files that are tests, and read the constants of all."""
    for path in paths:
        if path.name == "conftest.py" or path.name.startswith("test_"):
            _rewrite(path)
        elif path.is_relative_to(ROOT / "tests"):
            compileall.compile_file(path, quiet=2)
        module = ModuleType(path.stem)
        module.__file__ = str(path)
        constants_from_module(module)


def _rewrite(path: Path) -> None:
    """Compile a file whose assertions pytest changes, unless that is done."""
    kept = rewrite.get_cache_dir(path) / f"{path.stem}{rewrite.PYC_TAIL}"
    if rewrite._read_pyc(path, kept) is None:
        kept.parent.mkdir(exist_ok=True)
        seen, code = rewrite._rewrite_test(path, None)
        rewrite._write_pyc(NO_TRACE, code, seen, kept)


def main(suite: str = "") -> None:
    """Share the files out among the processors, without the test modules that `suite` does not import."""
    paths = [
        path
        for folder in (*PACKAGES, "tests")
        for path in sorted((ROOT / folder).rglob("*.py"))
        if path.parent.name != "migrations" and not is_outside_suite(path, suite)
    ]
    count = os.cpu_count() or 1
    with ProcessPoolExecutor(count) as pool:
        list(pool.map(compile_all, [paths[number::count] for number in range(count)]))


if __name__ == "__main__":
    main(*sys.argv[1:])
