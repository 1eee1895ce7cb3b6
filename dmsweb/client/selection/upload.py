"""Selects the files of a folder in which a command is going to work."""

import os
import posixpath
import time
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.formats.paths import iter_path_prefixes
from deployments.formats.selection.model import Reason, Selection, SelectionRequest
from dmsweb.client.history.database import FolderNotes, open_history
from dmsweb.client.history.results import FOLDER, Overlap, Result, ResultHistory
from dmsweb.client.selection.local_folder import LocalFolder
from dmsweb.client.selection.named_paths import (
    add_link_targets,
    find_argument_paths,
    find_link_target,
    require_included_paths,
    split_shell_words,
)
from dmsweb.client.selection.report import (
    describe_omissions,
    find_mentioned_paths,
    format_include_options,
    report_broken_links,
)
from dmsweb.client.session import NAMED_MAX, SiteSession, join_first
from dmsweb.client.uploads.listing import Listings
from dmsweb.home import Home
from node.machines.rules.quantities import format_byte_size
from workers.browse.tree import format_file_name

LARGEST_NAMED_MAX = 3
LISTINGS_VALID_S = 0.5
# The topics of the notes about what has been said.
OMITTED, SENT = "omitted", "sent"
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
    # The paths that travel, and that downloads have brought.
    earlier_results: Set[str] = frozenset()
    # The ignored results of the person's own machines among them, which may go only to those.
    private_results: Sequence[str] = ()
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

    def explain_replaced_omissions(self, home: Home, job_id: str) -> str:
        """Return how to send the own files that stayed at home, and that the job's results have replaced.

        A script that misses its input often makes or downloads another one, and need not fail.
        """
        omitted = {omission.path for omission in self.selection.omissions}
        with open_history(home) as history:
            results = ResultHistory(history).load(self.folder.resolve())
        paths = [
            path
            for path, result in sorted(results.items())
            if result.producer.job_id == job_id
            and result.overlap is Overlap.REPLACED
            and not omitted.isdisjoint(iter_path_prefixes(path))
        ][:NAMED_MAX]
        if not paths:
            return ""
        return (
            f"the job did not get your {', '.join(map(format_file_name, paths))}; "
            f"if it should read that, move it back and add {format_include_options(self.folder, paths)}"
        )


def select_upload(session: SiteSession, folder: Path, options: UploadOptions) -> SelectedUpload:
    """Decide what travels with an image, and say what does not. Raises Refusal if it is too much."""
    listings: Listings = {}
    with open_history(session.home, session.output) as history:
        results = ResultHistory(history).load(folder.resolve())
        request = _withhold_results(folder, build_selection_request(folder, options, results), results)
        selection = select_requested_files(session.home, folder, options, request, listings)
        upload = SelectedUpload(folder, selection, options, listings, results.keys() & selection.sent.keys())
        announce_upload(session, upload, FolderNotes(history, folder.resolve()), request.arguments)
    return upload


def select_upload_files(home: Home, folder: Path, options: UploadOptions) -> Selection:
    """Return what `select_upload` would send, without a word about it. Raises Refusal."""
    with open_history(home) as history:
        results = ResultHistory(history).load(folder.resolve())
    request = _withhold_results(folder, build_selection_request(folder, options, results), results)
    return select_requested_files(home, folder, options, request)


def build_selection_request(
    folder: Path, options: UploadOptions, results: Mapping[str, Result]
) -> SelectionRequest:
    """Return the paths that the options name in a folder with these earlier results. Raises InvalidArgument."""
    included = {*require_included_paths(folder, options.include), *options.required}
    return SelectionRequest(
        included=_follow_links(folder, included, results),
        arguments=find_named_paths(folder, options.command, options, results),
        uses_dockerignore=options.uses_dockerignore,
    )


def _withhold_results(
    folder: Path, request: SelectionRequest, results: Mapping[str, Result]
) -> SelectionRequest:
    """Keep unedited results at home, unless an argument names something in them, and not just the place for output."""
    named = {
        path
        for path in request.arguments & results.keys()
        if results[path].stamp != FOLDER or posixpath.dirname(path) in results
    }
    unedited = (path for path, result in results.items() if result.is_expendable(folder / path))
    withheld = {path for path in unedited if named.isdisjoint(iter_path_prefixes(path))}
    return replace(request, withheld_results=withheld)


def select_requested_files(
    home: Home,
    folder: Path,
    options: UploadOptions,
    request: SelectionRequest,
    listings: Listings | None = None,
) -> Selection:
    """Return what travels, before any large file is read. Raises Refusal."""
    only = None
    if options.is_required_only:
        only = {*request.included, *(path for path in request.results if not (folder / path).is_dir())}
    # Those few files would displace the records of the whole folder.
    return LocalFolder(folder, only, listings=listings, home=home if only is None else None).select_files(
        request
    )


def find_named_paths(
    folder: Path, words: Sequence[str], options: UploadOptions, results: Mapping[str, Result]
) -> set[str]:
    """Return the existing paths that the words name, with the targets of their links."""
    paths = find_argument_paths(folder, words, mount=options.mount, workdir=options.workdir)
    return _follow_links(folder, paths, results)


def _follow_links(folder: Path, paths: Set[str], results: Mapping[str, Result]) -> set[str]:
    """Return the paths with the targets of their links. A lender's link leads only to files that a lender has had.

    Otherwise, a job with `--out runs` could return `runs` as a link to `data`, and the next one would get that.
    """
    named = add_link_targets(folder, paths)
    if named == paths:
        return named
    top = folder.resolve()
    lent = {path for path, result in results.items() if result.producer.site and result.stamp != FOLDER}
    lent_targets = {
        find_link_target(top, path)
        for path in lent
        if os.path.islink(f"{top}/{path}") and results[path].is_unedited(top / path)  # noqa: PTH114 - it is faster
    }
    doubtful = {
        path for path in named - paths if not lent_targets.isdisjoint(["", *iter_path_prefixes(path)])
    }
    return named - doubtful | {
        path
        for path in lent
        if not doubtful.isdisjoint(iter_path_prefixes(path)) and results[path].is_from_lender(top / path)
    }


def announce_upload(
    session: SiteSession, upload: SelectedUpload, notes: FolderNotes, arguments: Set[str]
) -> None:
    """Say what is new about the paths that stay at home, or travel although Git ignores them. Raises Refusal."""
    folder, selection, options = upload.folder, upload.selection, upload.options
    require_within_limits(selection, f"the folder {folder}")

    omissions = {
        omission.path: omission for omission in selection.omissions if Reason.TOOLING not in omission.reasons
    }
    reasons = {path: str(omission.reasons.value) for path, omission in omissions.items()}
    reasons = {path: reasons[path] for path in notes.list_new(OMITTED, reasons)}
    if line := describe_omissions(folder, [omissions[path] for path in reasons]):
        session.output.log(line)

    sizes = defaultdict[str, list[int]](list)
    for path in selection.ignored - upload.earlier_results:
        for argument in filter(arguments.__contains__, iter_path_prefixes(path)):
            sizes[argument].append(selection.sent[path])
    amounts = {path: f"{len(files)} {sum(files)}" for path, files in sorted(sizes.items())}
    if sent := notes.list_new(SENT, amounts):
        names = join_first(
            sent, lambda path: f"{format_file_name(path)} ({format_byte_size(sum(sizes[path]))})"
        )
        session.output.log(f"sending what the command names, although Git ignores it: {names}")
    if session.has_reader:
        notes.save(OMITTED, reasons)
        notes.save(SENT, {path: amounts[path] for path in sent})

    # A word of a shell script is too weak a sign to send a file. A folder may be only the place for the output.
    words = split_shell_words(options.command)
    withheld = (
        find_argument_paths(folder, words, mount=options.mount, workdir=options.workdir)
        - selection.sent.keys()
    )
    for path in sorted(path for path in withheld if (folder / path).is_file())[:NAMED_MAX]:
        session.output.warn(
            f"the command names {format_file_name(path)}, which stays at home",
            f"{format_include_options(folder, [path])} sends it",
        )
    report_broken_links(session.output, folder, selection, upload.listings)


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
