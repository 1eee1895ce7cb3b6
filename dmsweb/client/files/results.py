"""The results of `run`: which files and folders come back, and where they go on this machine."""

from __future__ import annotations

import os
import shlex
import stat
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Self, TypeVar

from urllib3 import BaseHTTPResponse
from urllib3.exceptions import HTTPError

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.archives import open_chunk_stream
from deployments.spec.formats.entries import describe_link_escape
from deployments.spec.formats.results import AttemptResults
from dmsweb.client.files.selection.download_history import record_results
from dmsweb.client.optional_requests import is_missing_or_forbidden
from dmsweb.client.retry import retry_while_unreachable
from dmsweb.client.session import SiteSession
from dmsweb.client.waiting import retry_during_outage
from workers.storage.browse.tree import CHUNK_BYTES, FOLDER, NS, FileOperationError, Tree, format_file_name
from workers.storage.browse.unpacker import StagedFile, Unpacker, UnpackOptions

# A link that led out of its copy would make the next command that uses its name write or read anywhere.
FROM_WORKLOAD = UnpackOptions(bars_link=describe_link_escape, spares_disk=True)
PAUSE_S = 0.5
Result = TypeVar("Result")


def open_local_root() -> Tree:
    """Return the files of this machine."""
    return Tree(os.open("/", FOLDER))


@contextmanager
def remember_results(session: SiteSession, folder: Path, top: Path) -> Iterator[UnpackOptions]:
    """Give the options for unpacking results into `folder`, at or below `top`. Later uploads leave them at home."""
    changed: list[str] = []
    try:
        yield replace(FROM_WORKLOAD, on_change=changed.append)
    finally:  # a part of the results would mislead the next run, too
        record_results(session.home, session.output, top, (folder / path for path in changed))


@dataclass(frozen=True, slots=True)
class ResultMapping:
    """A file or folder of the allocation, and the place that it gets here. `chosen`: the caller has named the place."""

    path: str
    here: Path
    chosen: bool = True

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read PATH[:HERE]. Without HERE, a relative path is the same on both sides; of others the last name counts."""
        path, _, here = text.partition(":")
        path = path.rstrip("/") or path
        return cls(path, Path(here or _derive_local_path(path)).expanduser(), bool(here))

    @classmethod
    def for_folder(cls, path: str, folder: Path) -> Self:
        """Return the place that `parse` gives a path without HERE, but below `folder`."""
        path = path.rstrip("/") or path
        return cls(path, folder / make_safe_relative_path(_derive_local_path(path)), chosen=False)

    def format_option(self) -> str:
        """Return the option for a shell that brings this result to the same place from any working directory."""
        value = self.path
        with suppress(Refusal):  # then the download refuses the link, too
            value = f"{self.path}:{self.resolve_destination()}"
        return f"--results {shlex.quote(value)}"

    def resolve_destination(self) -> Path:
        """Return the place without links. Raise Refusal if one leads away from the caller's folder unasked."""
        real_path = Path(os.path.realpath(self.here))
        plain = Path(os.path.abspath(self.here))  # noqa: PTH100 - resolve() follows links
        if not self.chosen and real_path != plain and not real_path.is_relative_to(Path.cwd()):
            raise Refusal(
                "link_in_the_way",
                f"{self.here} leads through a link to {format_file_name(str(real_path))}",
                hint=f"remove the link, or name the place: --results {self.path}:PLACE",
            )
        return real_path


def _derive_local_path(path: str) -> str:
    return path.rpartition("/")[2] if path.startswith("/") else path


class ResultsDownloader:
    """The results of one run. It is made before the run, and notes which files lie at their places then.

    A file that somebody changes or adds there meanwhile may be the only copy of their work, so it is not replaced.
    With `from_copy`, the files come from the copy that the site serves while the job's machine is off.
    """

    def __init__(
        self,
        session: SiteSession,
        mappings: Sequence[ResultMapping],
        problem_prefix: str = "",
        *,
        from_copy: bool = False,
    ) -> None:
        self._from_copy = from_copy
        self._problem_prefix = problem_prefix
        self.mappings = mappings
        # The site has something that this machine has not got.
        self._left_on_site = False
        self._session = session
        self.problems: list[str] = []
        self._before = {
            _fingerprint_file(name, status)
            for mapping in mappings
            for name, status in _iter_file_stats(mapping.resolve_destination())
        }
        self._untouched = {(name, size, changed // NS) for name, _, size, changed in self._before}

    def download(
        self, deployment: str, allocation: str, *, only_requested: bool = False, deadline: float | None = None
    ) -> bool:
        """Unpack the results of an ended allocation. Return whether all have come; the others are named.

        With `only_requested`, what the allocation's other results lack does not count. With a `deadline`, the
        download is part of a wait: until then it outlasts outages of the site, and then it gives up.
        """
        for mapping in self.mappings:
            try:
                self._retry(
                    partial(self._download_path, allocation, mapping, deployment[:8], deadline), deadline
                )
            except (Refusal, FileOperationError, OSError) as error:
                detail = error.detail if isinstance(error, Refusal) else str(error)
                self.problems.append(f"{mapping.path} did not come back: {detail}")
                self._left_on_site |= not isinstance(error, Refusal) or error.code != "no_results"
        if self._from_copy:
            return not self.problems
        # The timeline says what the node could not store.
        events = self._retry(
            lambda: self._session.pages("/events/", allocation=allocation, kind="results"), deadline
        )
        left = AttemptResults.parse(events[0]["data"]) if events else AttemptResults()
        self.problems += self._list_requested_losses(left) if only_requested else left.left_out
        for text in dict.fromkeys(self.problems):
            self._session.output.report_problem(self._problem_prefix + text)
        places = [*filter(None, left.places if self._left_on_site else ()), *left.retained_paths]
        self._left_on_site |= bool(left.retained_paths)
        for place in dict.fromkeys(places):
            self._session.output.log(
                f"the site keeps them: {DMS} deployments cp {shlex.quote(f'{deployment[:8]}:{place}')} PLACE"
            )
        return not self.problems

    def _retry(self, request: Callable[[], Result], deadline: float | None) -> Result:
        if deadline is None:
            return retry_while_unreachable(request)
        return retry_during_outage(self._session, request, deadline)

    def _list_requested_losses(self, left: AttemptResults) -> list[str]:
        paths: list[str] = []
        for mapping in self.mappings:
            # Only the node knew where a relative path begins. If no place ends in it, every loss counts.
            matching = [place for place in left.places if place.endswith(f"/{mapping.path}")]
            paths += [mapping.path] if mapping.path.startswith("/") else matching or ["/"]
        return [text for path in paths for text in left.list_losses_below(path)]

    def confirm_saved(self) -> bool:
        """Say whether the site's copy may be deleted. Wait until the one here is on the disk."""
        places = [str(mapping.here.absolute()) for mapping in self.mappings if mapping.here.exists()]
        if places and not self._left_on_site:
            with suppress(FileNotFoundError):  # a machine without `sync`
                return not subprocess.run(["sync", "-f", *places], check=False).returncode
        return not self._left_on_site

    def _download_path(
        self, allocation: str, mapping: ResultMapping, mark: str, deadline: float | None
    ) -> None:
        place = mapping.resolve_destination()
        place.parent.mkdir(parents=True, exist_ok=True)
        resource = f"/allocations/{allocation}/results/{'copy/content/' if self._from_copy else ''}"
        with (
            self._session.output.track_transfer(f"fetching {mapping.path}") as progress,
            _open_results_archive(self._session, resource, mapping.path, deadline) as response,
            Tree(os.open(place.parent, FOLDER)) as above,
            remember_results(self._session, place.parent, place) as rules,
        ):
            rules = replace(rules, names=partial(self._choose_file_name, mark), replaces_links=True)
            unpacker = Unpacker(
                above.root, place.name, rules, self._record_skipped, on_special_file=self._log_skipped
            )
            unpacker.unpack(open_chunk_stream(iter_response_chunks(response)), progress.add)

    def _log_skipped(self, text: str) -> None:
        self._session.output.log(f"left out: {text}")

    def _record_skipped(self, text: str) -> None:
        self.problems.append(f"left out: {text}")
        self._left_on_site = True

    def _choose_file_name(self, mark: str, arrival: StagedFile) -> str:
        """Return the name of a result: another one if the file in its place has changed since the run began."""
        new = os.lstat(arrival.new, dir_fd=arrival.folder)
        name, existing = arrival.name, None
        with suppress(FileNotFoundError):
            existing = os.lstat(name, dir_fd=arrival.folder)
        is_new = (
            existing
            and stat.S_ISREG(existing.st_mode)
            and _fingerprint_file(name, existing) not in self._before
        )
        if existing and is_new and _has_different_content(arrival, new, existing):
            if (name, new.st_size, new.st_mtime_ns // NS) in self._untouched:
                # It went there with the upload, and only the caller has changed it.
                self._session.output.log(
                    f"{format_file_name(arrival.path)} has changed here meanwhile and stays"
                )
                return ""
            name = f"{name}.{mark}"
            self.problems.append(
                f"{format_file_name(arrival.path)} has changed here meanwhile and stays; "
                f"the result is {format_file_name(name)} beside it"
            )
        # Another path of the results, or another try, may bring it again.
        self._before.add(_fingerprint_file(name, new))
        return name


def _fingerprint_file(name: str, status: os.stat_result) -> tuple[str, int, int, int]:
    return name, status.st_ino, status.st_size, status.st_mtime_ns


def _iter_file_stats(place: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the name and the facts of each file at or below a place."""
    with suppress(OSError):
        yield place.name, place.lstat()
    for folder, _, names in os.walk(place):
        for name in names:
            with suppress(OSError):
                yield name, Path(folder, name).lstat()


def _has_different_content(arrival: StagedFile, new: os.stat_result, existing: os.stat_result) -> bool:
    if not stat.S_ISREG(new.st_mode) or new.st_size != existing.st_size:
        return True
    opener = partial(os.open, dir_fd=arrival.folder)
    with (
        open(arrival.new, "rb", opener=opener) as new_file,
        open(arrival.name, "rb", opener=opener) as existing_file,
    ):
        return any(
            data != existing_file.read(CHUNK_BYTES) for data in iter(partial(new_file.read, CHUNK_BYTES), b"")
        )


def iter_response_chunks(response: BaseHTTPResponse) -> Iterator[bytes]:
    """Yield the body of a download. Raise Refusal if the connection breaks."""
    try:
        yield from iter(partial(response.read, CHUNK_BYTES), b"")
    except HTTPError:
        raise Refusal("connection_lost", "the site broke off before the end") from None


def _open_results_archive(
    session: SiteSession, resource: str, path: str, deadline: float | None
) -> BaseHTTPResponse:
    """Open the archive, as soon as the site has it: from another site it needs a while."""
    reported = ""
    while True:
        try:
            return session.client.open_transfer(resource, params={"file": path})
        except Refusal as refusal:
            if refusal.code != "results_awaited" or (deadline is not None and time.monotonic() > deadline):
                raise
            if refusal.detail != reported:
                session.output.log(refusal.detail)
                reported = refusal.detail
        time.sleep(PAUSE_S)


def fetch_copy_notice(session: SiteSession, allocation: str) -> str:
    """Return how old the site's copy of the results is; empty unless the site serves one at the moment."""
    try:
        return str(session.client.get(f"/allocations/{allocation}/results/copy/")["notice"])
    except Refusal as refusal:
        if refusal.code == "no_results_copy" or is_missing_or_forbidden(refusal):
            return ""
        raise


def make_safe_relative_path(path: str) -> Path:
    """Return a relative path that cannot lead upwards: somebody else may have written the ensemble."""
    return Path(*(part for part in path.split("/") if part not in ("", ".", "..")))
