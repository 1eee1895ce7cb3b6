"""Pulls an image, with progress and cancellation, or builds the reserved image."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

from docker.utils import parse_repository_tag

from capabilities.config.numbers import NUMBERS
from deployments.storage.image.rules import FETCH
from node.workers.locks import hold_file_lock
from workers.executors.base import Cause, ExecutorError
from workers.executors.docker.engine import Engine
from workers.images import base as base_image
from workers.images.engine_requests import stream_engine_request
from workers.images.logins import RegistryAuth, load_operator_login
from workers.images.rules import PullProgress, build_pull_error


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

    The engine tries a dead registry again for more than a minute. The pull fails after `retry_s` of such tries.
    `too_large` says why an image of at least so many bytes has no room; the pull then ends.
    """
    deadline = time.monotonic() + timeout_s
    last_report = (0, time.monotonic())
    lost_at: float | None = None  # the time since which the engine only waits for the registry
    repository, tag = parse_repository_tag(image)
    login = load_operator_login(repository) if login is None else login
    tracker = PullProgress()
    checked_bytes, space_problem = 0, ""

    def report_percent(percent: int) -> None:
        nonlocal last_report
        last_report = (percent, time.monotonic())
        progress(f"image {percent} %")

    def stopped() -> bool:
        now = time.monotonic()
        if now > last_report[1] + NUMBERS.docker_progress_s:
            report_percent(last_report[0])  # this renews the lease of the allocation that waits for the image
        return (
            bool(space_problem)
            or now > deadline
            or (lost_at is not None and now > lost_at + retry_s)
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
            percent = tracker.feed(event)
            if tracker.min_bytes > checked_bytes:
                checked_bytes = tracker.min_bytes
                space_problem = space_problem or too_large(checked_bytes * engine.traits.copies_of_layers)
            lost_at = (lost_at or time.monotonic()) if tracker.retrying else None
            if percent is not None:
                report_percent(percent)
    if space_problem:
        raise ExecutorError(Cause.START_FAILED, f"image {image} does not fit: {space_problem}")
    if cancelled():
        raise ExecutorError(Cause.STOPPED, f"cancelled while pulling {image}")
    if lost_at is not None and time.monotonic() > lost_at + retry_s:
        detail = f"the registry of {image} has stopped answering: {tracker.last}"
        raise ExecutorError(Cause.REGISTRY_UNREACHABLE, detail, transient=True)
    if time.monotonic() > deadline:
        last = (
            f"the engine's last message was {tracker.last!r}"
            if tracker.last
            else "the registry did not answer"
        )
        detail = f"pulling {image} took longer than {timeout_s:g} s; {last}"
        raise ExecutorError(Cause.REGISTRY_UNREACHABLE, detail, transient=True)
