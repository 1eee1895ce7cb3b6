"""Divides a home into the files of its backup and the things that the backup leaves out.

A backup takes every file that no rule here names. So something new in the home is saved, or it needs a rule, whose
words `backup` and `restore` print. Standard library only, because `restore` reads a backup before Django is set up.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, TypedDict

from dmsweb.home import FOLDERS


class LeftOut(TypedDict):
    """Things of one kind that a backup does not hold. `paths` begin at the home, and may have `*` for any name."""

    what: str
    paths: list[str]


@dataclass(frozen=True, slots=True)
class Rule:
    """Paths that a backup leaves out, with all below them. With `each`, people get every path and not the patterns."""

    what: str
    patterns: tuple[str, ...]
    each: bool = False

    def match(self, name: str) -> str:
        """Return the pattern that has this path, or an empty text."""
        steps = name.split("/")
        for pattern in self.patterns:
            wanted = pattern.split("/")
            if len(steps) >= len(wanted) and all(map(fnmatchcase, steps, wanted)):
                return pattern
        return ""


RESULTS: Final = Rule("results of allocations; --results adds them", ("work/deployments/*/*/*/results.tar",))
LOGS: Final = Rule(
    "logs of allocations; --logs adds them", ("work/deployments/*/*/*.*", "work/deployments/*/*/*/*")
)
UPLOADS: Final = Rule(
    "uploaded folders and downloads, except uploaded VM images; deploying again brings them",
    ("work/volumes/*/.files",),
)
DATABASES: Final = Rule(
    "working files of the databases; the backup has a consistent copy of each",
    ("db/*.sqlite3*", "db/migrated.*", "db/postgresql"),
)
VOLUMES: Final = Rule(
    "volumes, with all data of workloads; copy them yourself", ("work/volumes/*/*",), each=True
)
# The first rule that has a path counts.
RULES: Final = (
    UPLOADS,
    Rule(
        "the originals of datasets; copy them yourself, or publish them again",
        ("work/volumes/*/.datasets",),
        each=True,
    ),
    VOLUMES,
    RESULTS,
    LOGS,
    Rule(
        "sandboxes, virtual machines, builds and the other state of running workloads",
        tuple(
            f"work/{name}"
            for name in (
                "process",
                "vm",
                "allocations",
                "recorded",
                "built",
                "networks.json",
                "subnets",
                "paused",
            )
        ),
    ),
    Rule("the keys of routers, which make new ones; connect computers again", ("work/routers",)),
    Rule(
        "what makes this machine one of several hosts; invite the others again",
        ("secrets/hosts.json", "secrets/node-key.json", "secrets/worker.json"),
    ),
    DATABASES,
    Rule("restic's cache, and the files that a backup or a proof is working on", ("work/backups",)),
    Rule("logs of the site's processes", ("log",)),
    Rule("the state of the running site, with the ports that it remembers", ("run",)),
    Rule(
        "programs and browser files, which a start installs again",
        ("venv", "node_modules", "package*.json", "static", "staticfiles"),
    ),
    Rule(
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
# Backups of format 1 do not say what they lack.
BEFORE_FORMAT_2: Final = (
    LeftOut(what="templates, the site's certificate and uploaded VM images", paths=["templates", "tls"]),
    LeftOut(what="volumes, uploaded folders, results and the state of workloads", paths=["work"]),
)


@dataclass(slots=True)
class Contents:
    """The files of a home that go into its backup, by their names there, and the paths that do not."""

    files: dict[str, Path] = field(default_factory=dict)
    _left: dict[str, set[str]] = field(default_factory=dict)

    def leave(self, what: str, path: str) -> None:
        """Note that the backup does not hold a path."""
        self._left.setdefault(what, set()).add(path)

    @property
    def left_out(self) -> list[LeftOut]:
        """All that the backup does not hold, the most valuable first."""
        order = [VOLUMES.what, UNREADABLE, NO_FILE, *(rule.what for rule in RULES)]
        return [
            LeftOut(what=what, paths=sorted(self._left[what])) for what in sorted(self._left, key=order.index)
        ]


def contents_of(home: Path, *, adding: Collection[Rule] = (), without: Collection[Path] = ()) -> Contents:
    """Sort all that is in a home. `adding`: rules whose files go in after all. `without`: the backup's own files."""
    found = Contents()
    waiting = [home]
    while waiting:
        for path in _entries(waiting.pop(), home, found):
            name = path.relative_to(home).as_posix()
            rule = next((one for one in RULES if one.match(name)), None)
            if path in without:
                continue
            if not is_name(name):
                found.leave(UNREADABLE, name.encode("unicode_escape").decode())
            elif rule is not None and rule not in adding:
                found.leave(rule.what, name if rule.each else rule.match(name))
            elif path.is_dir() and (name in FOLDERS or not path.is_symlink()):
                waiting.append(path)
            elif path.is_file() and not path.is_symlink():
                found.files[name] = path
            elif os.path.lexists(path):
                # Each allocation has links to its newest log.
                found.leave(NO_FILE, rule.match(name) if rule else name)
    return found


def _entries(folder: Path, home: Path, found: Contents) -> Sequence[Path]:
    try:
        return sorted(folder.iterdir())
    except FileNotFoundError:
        return ()  # the site runs, and has just deleted it
    except PermissionError:
        found.leave(UNREADABLE, folder.relative_to(home).as_posix())
        return ()


def is_name(name: str) -> bool:
    """Say whether a text is a plain path below a home."""
    return name.isprintable() and not {"", ".", ".."} & set(name.split("/"))


def may_hold(name: str) -> bool:
    """Say whether a backup can have a file of this name. Another one could put programs into the home."""
    rule = next((one for one in RULES if one.match(name)), None)
    return is_name(name) and name not in FOLDERS and rule in (None, DATABASES, UPLOADS, RESULTS, LOGS)
