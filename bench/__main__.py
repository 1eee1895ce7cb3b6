"""`python -m bench [NAME ...] [--json]`: each module of this folder that has `run()`, against its floor."""

import argparse
import importlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

from bench.result import Result
from capabilities.config.garbage_collection import pause_gc_while_loading
from dmsweb.testbed.rules import SEALED_PREFIX

FOLDER = Path(__file__).resolve().parent


def names() -> list[str]:
    """Return the benches there are: modules that define run()."""
    modules = {path.stem: path for path in FOLDER.glob("*.py") if not path.stem.startswith("_")}
    modules |= {path.parent.name: path for path in FOLDER.glob("*/__init__.py")}
    return sorted(
        name.replace("_", "-") for name, path in modules.items() if "\ndef run() -> " in path.read_text()
    )


@contextmanager
def engine() -> Iterator[None]:
    """Provide a Docker Engine, if none answers.

    The import must come after that of the bench: some benches set numbers of the product in the environment, which the
    product reads once.
    """
    from tests.launcher.engine import docker_engine

    with docker_engine():
        yield


def measure(name: str) -> list[Result]:
    """Run one bench in this process, with a home of its own."""
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as home:
        os.environ["DMS_HOME"] = home
        # Benches load no rules into the machine's own namespace. The sites of a test-bed do not inherit this.
        os.environ["DMS_FIREWALL"] = "off"
        # An iroh endpoint searches for a router and calls public relays, so it may bind only where there is no way out.
        os.environ["DMS_IROH_NAMESPACE_PREFIX"] = SEALED_PREFIX
        with pause_gc_while_loading():  # as every process of a site does
            module = importlib.import_module(f"bench.{name.replace('-', '_')}")
        with engine():
            results: list[Result] = module.run()
    return results


def measure_apart(name: str) -> list[dict[str, Any]]:
    """Run one bench in a process of its own: none finds the settings or the memory of another."""
    command = [sys.executable, "-m", "bench", name, "--json"]
    done = subprocess.run(command, cwd=FOLDER.parent, stdout=subprocess.PIPE, text=True, check=False)
    try:
        results: list[dict[str, Any]] = json.loads(done.stdout)["results"]
    except ValueError, KeyError:
        print(f"{name} broke with exit code {done.returncode}", file=sys.stderr, flush=True)
        return []
    return results


def main() -> int:
    """Run what is named, or all; 1 when a bar is missed."""
    parser = argparse.ArgumentParser(prog="bench", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(names()))
    parser.add_argument("--json", action="store_true", help="One JSON document on stdout.")
    parser.add_argument("--seed", type=int, help="For the benches that draw by chance.")
    parser.add_argument("--release", help="For the bench `release`: a commit, a tag or a .tar.gz file.")
    arguments = parser.parse_args()
    unknown = sorted(set(arguments.names) - set(names()))
    if unknown:
        parser.error(f"no bench {', '.join(unknown)}; there are {', '.join(names())}")
    wanted = arguments.names or names()
    if arguments.seed is not None:
        os.environ["DMS_BENCH_SEED"] = str(arguments.seed)
    if arguments.release:
        os.environ["DMS_BENCH_RELEASE"] = arguments.release
    results: list[dict[str, Any]] = []
    broken = 0
    with engine() if len(wanted) > 1 else nullcontext():
        for name in wanted:
            print(f"measuring {name}", file=sys.stderr, flush=True)
            documents = (
                [item.document() for item in measure(name)] if len(wanted) == 1 else measure_apart(name)
            )
            broken += not documents
            results += documents
    if arguments.json:
        print(json.dumps({"results": results}, indent=1))
    else:
        for item in results:
            taken = f"{item['ours']:.4g} against {item['floor']:.4g} {item['unit']}"
            bar = "no bar" if item["bar"] is None else f"bar {item['bar']:g} on {item['bar_on']}"
            mark = "passes" if item["pass"] else "FAILS"
            print(f"{item['name']}: {taken}; {item['ratio']:.3g} times the floor; {bar}; {mark}")
    return 0 if not broken and all(item["pass"] for item in results) else 1


if __name__ == "__main__":
    sys.exit(main())
