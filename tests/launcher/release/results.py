"""Stores the result of each module with the commit that was tested."""

import json
import secrets
import subprocess
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path

from tests.launcher.release.jobs import Module


@dataclass(slots=True)
class Result:
    """The numbers of a module's tests, their time, and the revision of the checkout."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0
    seconds: float = 0.0
    revision: str = ""


def describe_revision(checkout: Path) -> str:
    """Return the checkout's commit, with a remark if its files differ from that commit."""
    commit = subprocess.check_output(
        ["git", "rev-parse", "--short=8", "HEAD"], cwd=checkout, text=True
    ).strip()
    changes = subprocess.check_output(["git", "status", "--porcelain"], cwd=checkout)
    return f"{commit} with uncommitted changes" if changes else commit


class ResultStore:
    """The results of one release run, which may span several commits."""

    def __init__(self, folder: Path, checkout: Path) -> None:
        self.folder, self.checkout = folder, checkout

    def get_or_create_seed(self) -> int:
        """Return the run's seed. A continued run keeps it, or a failed search could pass without a fix."""
        path = self.folder / "seed"
        if not path.exists():
            _write_atomically(path, str(1 + secrets.randbelow(10**6)))
        return int(path.read_text())

    def load(self, module: Module) -> Result | None:
        """Return the module's result, or None if it has not run."""
        try:
            return Result(**json.loads(self._get_path(module).read_text()))
        except FileNotFoundError:
            return None

    def has_passed(self, module: Module) -> bool:
        """Say whether the module need not run again."""
        result = self.load(module)
        return result is not None and not result.failed

    def save(self, module: Module, result: Result) -> None:
        """Store a result in place of the earlier one."""
        _write_atomically(self._get_path(module), json.dumps(asdict(result)))

    def forget(self, modules: Iterable[Module]) -> None:
        """Delete the results of these modules, so that they run again."""
        for module in modules:
            self._get_path(module).unlink(missing_ok=True)

    def _get_path(self, module: Module) -> Path:
        return self.folder / module.part.name / Path(module.path).with_suffix(".json")


def _write_atomically(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_suffix(".tmp")
    unfinished.write_text(text)
    unfinished.replace(path)
