"""Selects the files of a folder in which a command is going to work."""

import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.selection.model import Selection, SelectionRequest
from deployments.spec.formats.selection.select import select_files
from dmsweb.client.files.listing import Listings
from dmsweb.client.files.selection.broken_links import report_broken_links
from dmsweb.client.files.selection.download_history import load_results, open_download_history
from dmsweb.client.files.selection.local_folder import LocalFolder
from dmsweb.client.files.selection.named_paths import (
    add_link_targets,
    find_argument_paths,
    require_included_paths,
    split_shell_words,
)
from dmsweb.client.files.selection.report import (
    NAMED_MAX,
    describe_omissions,
    find_mentioned_paths,
    format_include_options,
)
from dmsweb.client.session import SiteSession
from dmsweb.home import Home
from node.machine.rules.quantities import format_byte_size
from workers.storage.browse.tree import format_file_name

LARGEST_NAMED_MAX = 3
LISTINGS_VALID_S = 0.5
TOO_LARGE_HINT = (
    f"name what is not needed in .dmsignore, and bring large data into a volume with {DMS} volumes sync"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadOptions:
    """The options that decide about an upload, besides the ignore files of its folder."""

    # The values of `--include`, as they were typed.
    include: Sequence[str] = ()
    # Paths from the folder's top that travel if they exist, whatever the ignore files say.
    required: Sequence[str] = ()
    # Nothing travels but `required` and `include`, and the folder is not listed.
    is_required_only: bool = False
    uses_dockerignore: bool = True
    # The command finds the folder at `mount`. Its `workdir` is absolute, or begins there.
    command: Sequence[str] = ()
    mount: str = "/work"
    workdir: str = ""


@dataclass(frozen=True, slots=True)
class SelectedUpload:
    """A folder with the files that travel."""

    folder: Path
    selection: Selection
    options: UploadOptions
    # The selection has listed these folders. The upload takes them out.
    listings: Listings = field(default_factory=dict)
    selected_at: float = field(default_factory=time.monotonic)

    @property
    def recent_listings(self) -> Listings:
        """The listings, unless the person has had time to edit more, as during the question about the price."""
        return self.listings if time.monotonic() - self.selected_at < LISTINGS_VALID_S else {}

    def explain_missing_paths(self, output: str) -> str:
        """Return how to send what a failed job's last output names; empty if all of that has travelled."""
        options, omissions = self.options, self.selection.omissions
        paths = find_mentioned_paths(
            output, self.folder, omissions, mount=options.mount, workdir=options.workdir
        )[:NAMED_MAX]
        if not paths:
            return ""
        names = ", ".join(map(format_file_name, paths))
        return (
            f"{names} stayed at home; if the job needs that, add {format_include_options(self.folder, paths)}"
        )


def select_upload(session: SiteSession, folder: Path, options: UploadOptions) -> SelectedUpload:
    """Decide what travels, and say what does not. Raises Refusal if it is too much, before any file is read."""
    listings: Listings = {}
    selection = select_upload_files(session.home, folder, options, listings)
    require_within_limits(selection, f"the folder {folder}")
    if line := describe_omissions(folder, selection.omissions):
        session.output.log(line)
    # A word of a shell script is too weak a sign to send a file. A folder may be only the place for the output.
    withheld = _find_arguments(folder, split_shell_words(options.command), options) - selection.sent.keys()
    for path in sorted(path for path in withheld if (folder / path).is_file())[:NAMED_MAX]:
        session.output.warn(
            f"the command names {format_file_name(path)}, which stays at home",
            f"{format_include_options(folder, [path])} sends it",
        )
    report_broken_links(session.output, folder, selection, listings)
    _mark_sent_results(session, folder, selection)
    return SelectedUpload(folder, selection, options, listings)


def _mark_sent_results(session: SiteSession, folder: Path, selection: Selection) -> None:
    if paths := load_results(session.home, folder).keys() & selection.sent.keys():
        top = folder.resolve()
        with open_download_history(session.home, session.output) as history:
            for path in paths:
                history.mark_as_input(top / path)


def select_upload_files(
    home: Home, folder: Path, options: UploadOptions, listings: Listings | None = None
) -> Selection:
    """Return what travels. `home` has the list of earlier results. Raises Refusal."""
    included = add_link_targets(folder, {*require_included_paths(folder, options.include), *options.required})
    request = SelectionRequest(
        included=included,
        arguments=add_link_targets(folder, _find_arguments(folder, options.command, options)),
        results=load_results(home, folder),
        uses_dockerignore=options.uses_dockerignore,
    )
    only = included if options.is_required_only else None
    return select_files(LocalFolder(folder, only, listings=listings), request)


def _find_arguments(folder: Path, words: Sequence[str], options: UploadOptions) -> set[str]:
    return find_argument_paths(folder, words, mount=options.mount, workdir=options.workdir)


def require_within_limits(
    selection: Selection, name: str, *, max_bytes: int | None = None, hint: str = TOO_LARGE_HINT
) -> None:
    """Raise Refusal if more would travel than an upload may have, and name the largest parts."""
    max_bytes = max_bytes or NUMBERS.files_max_bytes
    has_too_many = len(selection.sent) >= NUMBERS.files_max_count  # the top counts, too
    if not has_too_many and selection.size <= max_bytes:
        return
    amounts = Counter[str]()
    for path, size in selection.sent.items():
        amounts[format_file_name(path.partition("/")[0])] += 1 if has_too_many else size
    format_amount = "{:,}".format if has_too_many else format_byte_size
    largest = ", ".join(
        f"{top} ({format_amount(amount)})" for top, amount in amounts.most_common(LARGEST_NAMED_MAX)
    )
    excess = (
        f"has {format_byte_size(selection.size, up=True)}, and the limit is {format_byte_size(max_bytes)}"
    )
    if has_too_many:
        excess = f"has more than the limit of {NUMBERS.files_max_count:,} files and folders"
    raise Refusal("files_too_large", f"{name} {excess}; the largest parts: {largest}", hint=hint)
