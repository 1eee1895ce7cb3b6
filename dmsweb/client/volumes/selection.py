"""The files that `volumes sync` leaves behind, and the links that lead nowhere without them."""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from deployments.formats.ignore import DMSIGNORE, IgnorePatterns, IgnoreRules
from dmsweb.client.errors import InvalidArgument
from dmsweb.client.reporting import Reporter
from dmsweb.client.selection.complete import require_no_withheld_credentials, scan_copied_folder
from dmsweb.client.selection.named_paths import require_included_paths
from dmsweb.client.uploads.ignore import read_ignore_file
from dmsweb.home import Home
from workers.browse.tree import LINKS_MAX, format_file_name
from workers.transfers.exclusions import Exclusions
from workers.transfers.listing import VolumeEntry


def read_exclusions(
    output: Reporter,
    folder: Path,
    patterns: Sequence[str],
    *,
    uploads: bool,
    delete: bool,
    no_ignore: bool,
    include: Sequence[str] = (),
    home: Home | None = None,
) -> Exclusions:
    """Combine `--exclude` and `--include` with the folder's `.dmsignore`. Raises Refusal for withheld credentials.

    A download brings what an upload leaves out, but never deletes it: those files exist only on this computer.
    """
    if include and not uploads:
        raise InvalidArgument("--include is for the way into a volume")
    excluded = IgnoreRules([_parse_exclude(pattern) for pattern in patterns])
    if not (uploads or delete):
        return Exclusions(skipped=excluded, protected=excluded)
    files = list(excluded.files)
    if not no_ignore and (content := read_ignore_file(folder / DMSIGNORE)) is not None:
        files.append(IgnorePatterns(content, DMSIGNORE))
        effect = "skipping" if uploads else "not deleting"
        output.log(f"{effect} what {folder / DMSIGNORE} names; --no-ignore turns that off")
    included = require_included_paths(folder, include)
    selection = scan_copied_folder(folder, included, excluded, uses_dmsignore=not no_ignore, home=home)
    if not uploads:
        files += [_match_only(credential.path) for credential in selection.withheld_credentials]
        return Exclusions(skipped=excluded, protected=IgnoreRules(files))
    require_no_withheld_credentials(folder, selection, remedy=f"add --exclude, or name them in {DMSIGNORE}")
    ignored = IgnoreRules(files)
    if included:
        ignored = IgnoreRules(files, {path for path in selection.sent if ignored.matches(os.fsencode(path))})
    return Exclusions(skipped=ignored, protected=ignored)


def _match_only(path: str) -> IgnorePatterns:
    pattern = re.sub(r"[][*?\\]", r"\\\g<0>", path).replace("\n", "?")
    return IgnorePatterns(os.fsencode(f"/{pattern}"), "credentials")


def _parse_exclude(pattern: str) -> IgnorePatterns:
    """As with rsync and Git, a pattern without a slash in it matches at any depth."""
    if not pattern.strip("/ ") or "\n" in pattern or pattern.startswith("!"):
        raise InvalidArgument(
            f"--exclude {pattern!r}: give a name or a path, such as '*.pyc' or /build; exceptions belong in {DMSIGNORE}"
        )
    start = "/" if "/" in pattern.rstrip("/") else "**/"
    return IgnorePatterns(os.fsencode(start + pattern), "--exclude")


def decode_path(path: str) -> str:
    """Return a path of a listing as this computer spells it."""
    return os.fsdecode(path.encode("latin-1", "replace"))


def describe_broken_links(folder: Path, links: Iterable[VolumeEntry], skipped: IgnoreRules) -> Iterator[str]:
    """Describe those links of a folder whose targets are no part of a copy without the `skipped` paths."""
    for link in links:
        path = decode_path(link.path)
        if problem := _follow_link(folder, path, skipped):
            yield f"{format_file_name(path)} -> {format_file_name(decode_path(link.to))} {problem}"


def _follow_link(folder: Path, path: str, skipped: IgnoreRules) -> str:
    """Go step by step, because a link that leaves the folder and returns to it works only on this computer."""
    steps, reached, followed = list(reversed(Path(path).parts)), Path(), 0
    while steps:
        step = steps.pop()
        if step.startswith("/") or (step == ".." and not reached.parts):
            return "leads out of the folder"
        reached = reached.parent if step == ".." else reached / step
        place = folder / reached
        if followed > LINKS_MAX or not os.path.lexists(place):
            return "has no target in the folder"
        is_link = place.is_symlink()
        is_skipped = skipped.matches_all if not is_link and place.is_dir() else skipped.matches
        if reached.parts and is_skipped(os.fsencode(reached)):
            return "leads to an excluded path"
        if is_link:
            steps += reversed(place.readlink().parts)
            reached, followed = reached.parent, followed + 1
    return ""
