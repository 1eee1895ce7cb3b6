"""Divides a home into the files of its backup and the things that the backup leaves out.

A backup takes every file that no rule here names. So something new in the home is saved, or it needs a rule, whose
words `backup` and `restore` print. Standard library only, because `restore` reads a backup before Django is set up.
"""

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, TypedDict

from dmsweb.home import FOLDERS


class BackupOmission(TypedDict):
    """Things of one kind that a backup does not hold. `paths` begin at the home, and may have `*` for any name."""

    what: str
    paths: list[str]


@dataclass(frozen=True, slots=True)
class ExclusionRule:
    """Paths that a backup leaves out, with all below them. With `each`, people get every path and not the patterns."""

    what: str
    patterns: tuple[str, ...]
    each: bool = False

    def match(self, name: str) -> str:
        """Return the pattern that has this path, or an empty text."""
        steps = name.split("/")
        for pattern in self.patterns:
            wanted = pattern.split("/")
            if len(steps) >= len(wanted) and all(map(fnmatchcase, steps, wanted, strict=False)):
                return pattern
        return ""


RESULTS: Final = ExclusionRule(
    "results that were downloaded; --results adds them", ("work/deployments/*/*/*/results.tar",)
)
LOGS: Final = ExclusionRule(
    "logs of allocations; --logs adds them", ("work/deployments/*/*/*.*", "work/deployments/*/*/*/*")
)
UPLOADS: Final = ExclusionRule(
    "downloads from the web, uploads that no deployment needs, and the files of guests",
    ("work/volumes/*/.files",),
)
DATASETS: Final = ExclusionRule("the originals of datasets", ("work/volumes/*/.datasets",))
DATABASES: Final = ExclusionRule(
    "working files of the databases; the backup has a consistent copy of each",
    ("db/*.sqlite3*", "db/migrated.*", "db/postgresql"),
)
VOLUMES: Final = ExclusionRule(
    "volumes, with all data of workloads; copy them yourself", ("work/volumes/*/*",), each=True
)
# The first rule that has a path counts.
RULES: Final = (
    UPLOADS,
    DATASETS,
    ExclusionRule("the caches of jobs, which fill again by themselves", ("work/volumes/*/.job-cache",)),
    VOLUMES,
    RESULTS,
    LOGS,
    ExclusionRule(
        "sandboxes, virtual machines, builds and the other state of running workloads",
        tuple(
            f"work/{name}"
            for name in (
                "process",
                "vm",
                "allocations",
                "recorded",
                "built",
                "init",
                "projects",
                "networks.json",
                "subnets",
                "paused",
            )
        ),
    ),
    ExclusionRule("the keys of routers, which make new ones; connect computers again", ("work/routers",)),
    ExclusionRule(
        "what makes this machine one of several hosts; invite the others again",
        ("secrets/hosts.json", "secrets/node-key.json", "secrets/worker.json"),
    ),
    DATABASES,
    ExclusionRule(
        "restic's cache, and the files that a backup or a restore test is working on", ("work/backups",)
    ),
    ExclusionRule("the list of results that this computer has downloaded", ("downloads.sqlite3*",)),
    ExclusionRule("this computer's copies of the results of jobs at joined sites", ("checkpoints",)),
    ExclusionRule("the hashes of the folders that this computer has uploaded", ("hashes",)),
    ExclusionRule("logs of the site's processes", ("log",)),
    ExclusionRule("the state of the running site, with the ports that it remembers", ("run",)),
    ExclusionRule(
        "programs and browser files, which a start installs again",
        ("venv", "node_modules", "package*.json", "static", "staticfiles"),
    ),
    ExclusionRule(
        "other backups, earlier copies of the site, and test-beds",
        (
            "*.dmsbackup",
            "before-restore-*",
            ".restore-*",
            ".dms-backup-*",
            "before-change",
            "sqlite",
            "testbed",
        ),
        each=True,
    ),
)
NO_FILE: Final = "links, and other things that are no plain files"
UNREADABLE: Final = "files and folders that cannot be read, or whose names cannot be stored"
WITHOUT_DATA: Final = BackupOmission(
    what="results, checkpoints, datasets and uploads, because of --no-data",
    paths=[*UPLOADS.patterns, *DATASETS.patterns, *RESULTS.patterns],
)
# Backups of format 1 do not say what they lack.
BEFORE_FORMAT_2: Final = (
    BackupOmission(
        what="templates, the site's certificate and uploaded VM images", paths=["templates", "tls"]
    ),
    BackupOmission(what="volumes, uploaded folders, results and the state of workloads", paths=["work"]),
)


@dataclass(slots=True)
class BackupContents:
    """The files of a home that go into its backup, by their names there, and the paths that do not."""

    files: dict[str, Path] = field(default_factory=dict)
    _left: dict[str, set[str]] = field(default_factory=dict)

    def record_omission(self, what: str, path: str) -> None:
        """Note that the backup does not hold a path."""
        self._left.setdefault(what, set()).add(path)

    @property
    def left_out(self) -> list[BackupOmission]:
        """All that the backup does not hold, the most valuable first."""
        order = [VOLUMES.what, UNREADABLE, NO_FILE, *(rule.what for rule in RULES)]
        return [
            BackupOmission(what=what, paths=sorted(self._left[what]))
            for what in sorted(self._left, key=order.index)
        ]


def scan_backup_contents(
    home: Path, *, adding: Collection[ExclusionRule] = (), without: Collection[Path] = ()
) -> BackupContents:
    """Sort all that is in a home. `adding`: rules whose files go in after all. `without`: the backup's own files."""
    contents = BackupContents()
    waiting = [home]
    while waiting:
        for path in _list_folder(waiting.pop(), home, contents):
            name = path.relative_to(home).as_posix()
            rule = next((candidate for candidate in RULES if candidate.match(name)), None)
            if path in without:
                continue
            if not is_plain_home_path(name):
                contents.record_omission(UNREADABLE, name.encode("unicode_escape").decode())
            elif rule is not None and rule not in adding:
                contents.record_omission(rule.what, name if rule.each else rule.match(name))
            elif path.is_dir() and (name in FOLDERS or not path.is_symlink()):
                waiting.append(path)
            elif path.is_file() and not path.is_symlink():
                contents.files[name] = path
            elif os.path.lexists(path):
                # Each allocation has links to its newest log.
                contents.record_omission(NO_FILE, rule.match(name) if rule else name)
    return contents


def _list_folder(folder: Path, home: Path, contents: BackupContents) -> Sequence[Path]:
    try:
        return sorted(folder.iterdir())
    except FileNotFoundError:
        return ()  # the site runs, and has just deleted it
    except PermissionError:
        contents.record_omission(UNREADABLE, folder.relative_to(home).as_posix())
        return ()


def is_plain_home_path(name: str) -> bool:
    """Say whether a text is a plain path below a home."""
    return name.isprintable() and not {"", ".", ".."} & set(name.split("/"))


def is_allowed_in_backup(name: str) -> bool:
    """Say whether a backup can have a file of this name. Another one could put programs into the home."""
    rule = next((candidate for candidate in RULES if candidate.match(name)), None)
    return (
        is_plain_home_path(name)
        and name not in FOLDERS
        and rule in (None, DATABASES, UPLOADS, DATASETS, RESULTS, LOGS)
    )
