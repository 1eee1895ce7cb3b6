"""Pulls an image, with progress and cancellation, or builds the reserved image."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar

from docker.utils import parse_repository_tag

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from deployments.rules.images import FETCH
from node.machines.rules.quantities import format_mebibytes
from node.workers.progress import REPORT_EVERY_S, Reporter
from workers.docker.engine import Engine
from workers.docker.rules.documents import EngineEvent
from workers.executors.base import Cause, ExecutorError
from workers.images import base as base_image
from workers.images.engine_requests import stream_engine_request
from workers.images.logins import RegistryAuth, load_operator_login
from workers.images.rules import PullProgress, build_pull_error


class _PullReporter:
    """Reports the progress of one pull, and knows for how long it has stood still."""

    # The bytes that all pulls of this process have downloaded. They are the progress of a pull that waits for its turn.
    _all_bytes: ClassVar[int] = 0

    def __init__(self, tracker: PullProgress, report: Reporter) -> None:
        self._tracker, self._report = tracker, report
        self._all_bytes_before = _PullReporter._all_bytes
        self._text = self._reported_text = tracker.describe()
        self._advanced_at = self._reported_at = time.monotonic()

    @property
    def stalled_s(self) -> float:
        return time.monotonic() - self._advanced_at

    def feed(self, event: EngineEvent) -> None:
        before = self._tracker.downloaded_bytes
        has_new_percent = self._tracker.feed(event) is not None
        _PullReporter._all_bytes += max(self._tracker.downloaded_bytes - before, 0)
        self.report_if_due(at_once=has_new_percent)

    def report_if_due(self, *, at_once: bool = False) -> None:
        now, text = time.monotonic(), self._describe()
        # A wait for its turn says nothing about its registry, and other programs may be pulling.
        if text != self._text or self._tracker.is_queued:
            self._text, self._advanced_at = text, now
        # The same text is repeated, because the runner may have missed it.
        pause_s = NUMBERS.docker_progress_s if text == self._reported_text else REPORT_EVERY_S
        if at_once or now - self._reported_at >= pause_s:
            self._reported_text, self._reported_at = text, now
            self._report(text)

    def _describe(self) -> str:
        others_bytes = _PullReporter._all_bytes - self._all_bytes_before - self._tracker.downloaded_bytes
        if self._tracker.is_queued and others_bytes > 0:
            return f"{self._tracker.describe()}, behind other pulls with {format_mebibytes(others_bytes)} downloaded"
        return self._tracker.describe()


def obtain_image(
    engine: Engine,
    image: str,
    *,
    lock_path: Path,
    timeout_s: float,
    progress: Callable[[str], None],
    cancelled: Callable[[], bool],
) -> None:
    """Make sure that the engine has `image`. ExecutorError names the cause, which is `stopped` after a cancellation."""
    if image.startswith(base_image.REPOSITORY):
        if image not in (nameable := (base_image.REFERENCE, FETCH)):
            detail = f"image {image} does not exist; the reserved images are {' and '.join(nameable)}"
            raise ExecutorError(Cause.IMAGE_MISSING, detail)
        progress("building the image")
        with (
            hold_file_lock(lock_path),
            engine.translate_errors(f"building the machine's own image {image}", Cause.START_FAILED),
        ):
            base_image.ensure_base_image(engine.client(), timeout_s=timeout_s, reference=image)
        return
    progress("image 0 %")
    pull_image(engine, image, timeout_s=timeout_s, progress=progress, cancelled=cancelled)
    progress("image 100 %")


def pull_image(
    engine: Engine,
    image: str,
    *,
    timeout_s: float,
    progress: Callable[[str], None],
    cancelled: Callable[[], bool],
    retry_s: float = NUMBERS.docker_pull_retry_s,
    login: RegistryAuth | None = None,
    platform: str = "",
    too_large: Callable[[int], str] = lambda bytes_: "",
) -> None:
    """Pull `image` with `login`, by default the operator's login for its registry, and for `platform` if it has one.

    The pull fails after `timeout_s` without progress. The engine tries a dead registry again for more than a minute,
    and the pull fails after `retry_s` of such tries. `too_large` says why an image of at least so many bytes has no
    room; the pull then ends.
    """
    lost_at: float | None = None  # the time since which the engine only waits for the registry
    repository, tag = parse_repository_tag(image)
    login = load_operator_login(repository) if login is None else login
    tracker = PullProgress()
    reporter = _PullReporter(tracker, progress)
    checked_bytes, space_problem = 0, ""

    def stopped() -> bool:
        reporter.report_if_due()
        return (
            bool(space_problem)
            or reporter.stalled_s > timeout_s
            or (lost_at is not None and time.monotonic() > lost_at + retry_s)
            or cancelled()
        )

    with engine.translate_errors(f"pulling {image}"):
        # The engine ends a pull when its requester disconnects, so closing the connection cancels it.
        for event in stream_engine_request(
            engine,
            "POST",
            "/images/create",
            params={"fromImage": repository, "tag": tag or "latest"}
            | ({"platform": platform} if platform else {}),
            headers=login.headers,
            stopped=stopped,
        ):
            if "error" in event:
                status = event.get("status") or (event.get("errorDetail") or {}).get("code") or 0
                raise build_pull_error(image, str(event["error"]), login.fault, status=int(status))
            reporter.feed(event)
            if tracker.min_bytes > checked_bytes:
                checked_bytes = tracker.min_bytes
                space_problem = space_problem or too_large(checked_bytes * engine.traits.copies_of_layers)
            lost_at = (lost_at or time.monotonic()) if tracker.retrying else None
    if space_problem:
        raise ExecutorError(Cause.START_FAILED, f"image {image} does not fit: {space_problem}")
    if cancelled():
        raise ExecutorError(Cause.STOPPED, f"cancelled while pulling {image}")
    if lost_at is not None and time.monotonic() > lost_at + retry_s:
        detail = f"the registry of {image} has stopped answering: {tracker.last}"
        raise ExecutorError(Cause.REGISTRY_UNREACHABLE, detail, transient=True)
    if reporter.stalled_s > timeout_s:
        last = (
            f"the engine's last message was {tracker.last!r}"
            if tracker.last
            else "the registry did not answer"
        )
        detail = f"pulling {image} has made no progress for {timeout_s:g} s; {last}"
        raise ExecutorError(Cause.REGISTRY_UNREACHABLE, detail, transient=True)
