"""Finds what counts for Git's ignore rules besides a folder's own `.gitignore` files.

Git itself is asked only for its settings and its index. Without it, the default settings count, and no file is tracked.
"""

import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path
from typing import Final

from deployments.formats.selection.gitignore import GITIGNORE, GitIgnoreFile, GitPatterns, GitScope
from deployments.formats.selection.model import Selection
from dmsweb.client.uploads.ignore import read_ignore_file
lazy from deployments.formats.selection.local_git_rules import LocalGitRules, RepositoryRules

# A hook has these set for its own repository.
_REPOSITORY_VARIABLES: Final = frozenset({"GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR"})


def load_top_scope(folder: Path) -> GitScope:
    """Return the scope of the selected folder, with the ignore files of the folders above it in its repository.

    If Git ignores the folder with all its content, the person has overruled that, and the folder stands alone.
    """
    folder = folder.resolve()
    root = next((place for place in (folder, *folder.parents) if _find_git_folder(place)), folder)
    scope, lead = _load_scope(root), ""
    for name in folder.relative_to(root).parts:
        if (content := read_ignore_file(root / lead / GITIGNORE)) is not None:
            scope = scope.add_file(lead, content)
        if scope.matches(lead + name, is_folder=True):
            scope = replace(scope, is_top_ignored=True)
        lead += f"{name}/"
    if scope.is_top_ignored and not scope.has_tracked_below(lead.removesuffix("/")):
        return _load_scope(folder)
    return replace(scope, lead=lead)


def find_nested_scope(top: Path, folder: str) -> GitScope | None:
    """Return the scope of a submodule or another repository below `top`; None if the folder is none."""
    return replace(_load_scope(top / folder), root=folder) if _find_git_folder(top / folder) else None


def load_local_git_rules(folder: Path, selection: Selection) -> LocalGitRules:
    """Return the rules that the selected files of a folder lack. Raises Refusal if one cannot be read."""
    rules = LocalGitRules({"": RepositoryRules.from_scope(load_top_scope(folder))})
    for path in dict.fromkeys([GITIGNORE, *(omission.path for omission in selection.omissions)]):
        above, slash, name = path.rpartition("/")
        if name == ".git" and above and (scope := find_nested_scope(folder, above + slash)):
            rules.repositories[above + slash] = RepositoryRules.from_scope(scope)
        elif (
            name == GITIGNORE and path not in selection.sent and (content := read_ignore_file(folder / path))
        ):
            rules.gitignores[path] = os.fsdecode(content)
    return rules


@dataclass(frozen=True, slots=True)
class Commit:
    """The commit that a folder has checked out."""

    id: str
    has_changes: bool


def read_commit(folder: Path, is_sent: Callable[[str], bool]) -> Commit | None:
    """Return a folder's commit; None outside a repository. A new file is a change only if it travels."""
    status = (
        "status",
        "--porcelain=v2",
        "--branch",
        "--no-ahead-behind",
        "--no-renames",
        "--untracked-files=no",
    )
    records = _run_git(folder, "-c", "core.fsmonitor=", "--no-optional-locks", *status, "-z", ".")
    commit = records[0].removeprefix("# branch.oid ") if records else ""
    if not commit.isalnum():  # such as "(initial)"
        return None
    has_changes = any(not record.startswith("#") for record in records)
    return Commit(commit, has_changes or any(map(is_sent, _list_untracked(folder))))


def _list_untracked(folder: Path) -> list[str]:
    options = ("--others", "--exclude-standard", "--directory", "--no-empty-directory")
    return [
        path.rstrip("/") for path in _run_git(folder, "-c", "core.fsmonitor=", "ls-files", "-z", *options)
    ]


def _load_scope(root: Path) -> GitScope:
    git_folder = _find_git_folder(root)
    settings = _read_settings(root)
    ignore_case = settings.get("core.ignorecase", "false").lower() in ("", "true", "yes", "on", "1")
    default = Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config", "git", "ignore")
    global_file = os.path.expanduser(settings.get("core.excludesfile", default))  # noqa: PTH111 - it never raises
    # Git goes on without a global file that it cannot reach, as after `su`.
    paths = [root / global_file] if os.path.isfile(root / global_file) else []  # noqa: PTH113
    if git_folder:
        paths.append(git_folder / "info" / "exclude")
    files = tuple(
        GitIgnoreFile("", GitPatterns(content, str(path), ignore_case=ignore_case))
        for path in paths
        if (content := read_ignore_file(path))
    )
    return GitScope(files, cache(partial(_list_tracked, root)) if git_folder else tuple, ignore_case)


def _find_git_folder(root: Path) -> Path | None:
    """Return the folder with a repository's `info`. In a submodule or a worktree, `.git` is a file that leads there."""
    folder = root / ".git"
    try:
        if folder.is_file():
            folder = root / os.fsdecode(folder.read_bytes().removeprefix(b"gitdir:").strip())
        if not (folder / "HEAD").is_file():
            return None
        common = folder / "commondir"
        return folder / os.fsdecode(common.read_bytes().strip()) if common.is_file() else folder
    except OSError, ValueError:
        return None


def _read_settings(root: Path) -> dict[str, str]:
    records = _run_git(root, "config", "-z", "--get-regexp", r"^core\.(excludesfile|ignorecase)$")
    return dict(record.partition("\n")[::2] for record in records)


def _list_tracked(root: Path) -> list[str]:
    # A repository's settings could name any program as its file system monitor.
    return sorted(_run_git(root, "-c", "core.fsmonitor=", "ls-files", "-z"))


def _run_git(folder: Path, *arguments: str) -> list[str]:
    """Return the records that Git prints; none if it is missing or fails."""
    environment = {name: value for name, value in os.environ.items() if name not in _REPOSITORY_VARIABLES}
    try:
        output = subprocess.run(
            ["git", *arguments],
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        ).stdout
    except OSError:
        return []
    return os.fsdecode(output).split("\0")[:-1]
