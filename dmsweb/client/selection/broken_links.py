"""Names the links that travel without their targets, since the job would take those files for missing."""

import os
import posixpath
import stat
from pathlib import Path

from deployments.formats.paths import iter_path_prefixes
from deployments.formats.selection.model import Reason, Selection
from dmsweb.client.reporting import NAMED_MAX, Reporter, join_first
from dmsweb.client.selection.named_paths import find_link_target
from dmsweb.client.selection.report import format_include_options
from dmsweb.client.uploads.listing import Listings
from workers.browse.tree import format_file_name


def report_broken_links(output: Reporter, folder: Path, selection: Selection, listings: Listings) -> None:
    """Warn of the links whose targets stay at home, with the option that sends those. It offers no credential."""
    targets = _find_withheld_targets(folder.resolve(), selection, listings)
    if not targets:
        return
    pairs = [f"{format_file_name(link)} -> {format_file_name(target)}" for link, target in targets.items()]
    needed = {prefix for target in targets.values() for prefix in iter_path_prefixes(target)}
    omitted = [
        omission.path
        for omission in selection.omissions
        if Reason.CREDENTIAL not in omission.reasons and omission.path in needed
    ]
    output.warn(
        f"the targets of these links stay at home: {join_first(pairs, str)}",
        f"{format_include_options(folder, omitted[:NAMED_MAX])} sends them"
        if omitted
        else "a link sends no credential",
    )


def _find_withheld_targets(top: Path, selection: Selection, listings: Listings) -> dict[str, str]:
    links = (
        os.fsdecode(posixpath.join(folder, file.name))
        for folder, files in listings.items()
        for file in files
        if stat.S_ISLNK(file.mode)
    )
    targets = {link: find_link_target(top, link) for link in links if link in selection.sent}
    return {
        link: target
        for link, target in targets.items()
        if target and target not in selection.sent and os.path.lexists(top / target)
    }
