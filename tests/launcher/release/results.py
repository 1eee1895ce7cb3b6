"""Stores the result of each module under the hash of the tree that was tested."""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import subprocess
from collections.abc import Collection
from dataclasses import asdict, dataclass
from pathlib import Path

from tests.launcher.release.jobs import Module


@dataclass(slots=True)
class Result:
    """The numbers of a module's tests, and their time."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class TreeHash:
    """Two hashes of a checkout: of its Markdown files and recorded times, and of everything else."""

    code: str
    documents: str


def hash_tree(checkout: Path) -> TreeHash:
    """Hash the files that git does not ignore, whether they are committed or not."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    code, documents = hashlib.sha256(), hashlib.sha256()
    for name in sorted(set(subprocess.check_output(command, cwd=checkout).split(b"\0"))):
        path = checkout / os.fsdecode(name)
        if path.is_file():
            digest = documents if name.endswith(b".md") or name == b"tests/times.csv" else code
            digest.update(b"%b\0%d" % (name, os.access(path, os.X_OK)))
            digest.update(hashlib.sha256(path.read_bytes()).digest())
    return TreeHash(code.hexdigest()[:16], documents.hexdigest()[:16])


class ResultStore:
    """The results of a checkout as it is now. Those of `document_readers` depend on its documents, too."""

    def __init__(self, folder: Path, checkout: Path, document_readers: Collection[str]) -> None:
        self.checkout = checkout
        self.tree = hash_tree(checkout)
        self.folder = folder / self.tree.code
        self._document_readers = document_readers

    def get_or_create_seed(self) -> int:
        """Return this tree's seed. A resumed run keeps it, or a failed search could pass without a fix."""
        path = self.folder / "seed"
        if not path.exists():
            _write_atomically(path, str(1 + secrets.randbelow(10**6)))
        return int(path.read_text())

    def load(self, module: Module) -> Result | None:
        """Return the module's result, or None if it has not run."""
        try:
            return Result(**json.loads(self._get_path(module, self.tree).read_text()))
        except FileNotFoundError:
            return None

    def has_passed(self, module: Module) -> bool:
        """Say whether the module need not run again."""
        result = self.load(module)
        return result is not None and not result.failed

    def save(self, module: Module, result: Result, tree: TreeHash) -> bool:
        """Store a result. Return False instead if `tree`, the checkout after the test, has a change that matters."""
        path = self._get_path(module, self.tree)
        if path != self._get_path(module, tree):
            return False
        _write_atomically(path, json.dumps(asdict(result)))
        return True

    def _get_path(self, module: Module, tree: TreeHash) -> Path:
        suffix = f".{tree.documents}.json" if module.path in self._document_readers else ".json"
        return self.folder.with_name(tree.code) / module.part.name / Path(module.path).with_suffix(suffix)


def _write_atomically(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_suffix(".tmp")
    unfinished.write_text(text)
    unfinished.replace(path)
