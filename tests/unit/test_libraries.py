"""No class of the site uses the private names of a library's class. Ruff allows them all after `self.`."""

import ast
import inspect
import re
from contextlib import suppress
from functools import cache
from importlib import import_module

import pytest

from capabilities.rules.product import ROOT
from dmsweb.launch.bytecode import PACKAGES
from tests.support.wheel import read_locked_versions

pytestmark = pytest.mark.ci

PRIVATE = re.compile(r"(?:self\.|super\(\)\.|def )(_[a-z]\w*)")
# Django's manual has these.
DOCUMENTED = {"_db", "_meta", "_open", "_save", "_state"}
# docs/development/contributing.md lists each, to be checked when its library is upgraded.
EXCEPTIONS = {
    "node/broker_pinning.py",
    "workers/p2p/loop/gossip_reader.py",
    "workers/p2p/loop/peer_limits.py",
    "workers/p2p/loop/dht.py",
    "workers/browse/unpacker.py",
}


@cache
def private_names(base: type) -> set[str]:
    found = set(vars(base))
    with suppress(OSError, TypeError):  # written in C
        found |= set(PRIVATE.findall(inspect.getsource(base)))
    return found - DOCUMENTED


def of_libraries(subclass: type) -> set[str]:
    bases = (base for base in subclass.__mro__ if base.__module__.partition(".")[0] not in PACKAGES)
    return {name for base in bases for name in private_names(base)}


def test_only_the_listed_files_use_private_names_of_a_base_class() -> None:
    pytest.importorskip("libp2p")
    found = {}
    for path in (path.relative_to(ROOT) for room in PACKAGES for path in (ROOT / room).rglob("*.py")):
        for node in ast.parse((ROOT / path).read_text(encoding="utf-8")).body:
            if isinstance(node, ast.ClassDef) and node.bases and (used := PRIVATE.findall(ast.unparse(node))):
                module = import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
                if shared := of_libraries(getattr(module, node.name)).intersection(used):
                    found[str(path)] = shared
    assert found.keys() == EXCEPTIONS, found


def test_the_lock_files_agree_on_every_version():
    paths = [ROOT / "requirements.txt", *ROOT.glob("requirements/*.txt")]
    locks = [read_locked_versions(str(path.relative_to(ROOT))) for path in paths]
    pins = {pin for lock in locks for pin in lock.items()}
    assert len(locks) > 2
    assert sorted(name for name, _ in pins) == sorted({name for name, _ in pins})
