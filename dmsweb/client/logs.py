"""Reads the log of a service in whole lines."""

from collections.abc import Iterable, Iterator, Mapping

from deployments.logs.rules.frames import NOTICE, TEXT, Frame
from dmsweb.client.attempt_log import format_notice
from dmsweb.client.follower import (
    DeploymentFollower,
    LineBuffer,
    LogEnded,
    LogNotice,
    LogText,
    Snapshot,
    Waiting,
    join_lines,
)
from dmsweb.client.instances import build_log_path, choose_instance, fetch_instances
from dmsweb.client.session import SiteSession


def iter_whole_lines(frames: Iterable[Frame]) -> Iterator[Frame]:
    """Yield the notices, and the text in whole lines."""
    buffer = LineBuffer()
    for kind, chunk in frames:
        if text := chunk if kind == NOTICE else buffer.add_text(chunk):
            yield kind, text
    if text := buffer.flush():
        yield TEXT, text


def read_log_lines(
    session: SiteSession, deployment_id: str, service: str, query: Mapping[str, object]
) -> Iterator[str]:
    """Yield the lines that a service has written so far."""
    deployment_id = session.deployment(deployment_id)["id"]  # a deleted one is an error, not an empty log
    if instance := choose_instance(fetch_instances(session, deployment_id), service):
        for kind, text in iter_whole_lines(session.log(build_log_path(instance), **query)):
            if kind == NOTICE:
                session.output.log(format_notice(text))
            else:
                yield from _decode_lines(text)


def follow_log_lines(
    session: SiteSession,
    deployment_id: str,
    service: str,
    query: Mapping[str, object],
    past_attempts: Mapping[str, int] | None = None,
) -> Iterator[str]:
    """Yield the lines of a service until it has ended, also those of its later attempts and instances."""
    follower = DeploymentFollower(
        session, deployment_id, [query], [service] if service else [], past_attempts=past_attempts
    )
    name = ""  # the follower also reads the other replicas of a service
    for event in join_lines(follower.follow()):
        match event:
            case Snapshot() if instance := choose_instance(event.current_instances, service):
                name = name or instance["name"]
            case LogText(log, text) if log.instance["name"] == name:
                yield from _decode_lines(text)
            case LogNotice(text=text):
                session.output.log(format_notice(text))
            case Waiting(reason) if reason:
                session.output.log(reason)
            case LogEnded(log) if log.failure is not None:
                if log.instance.get("current", True):
                    raise log.failure
                session.output.log(log.describe_loss())


def _decode_lines(text: bytes) -> Iterator[str]:
    for line in text.removesuffix(b"\n").split(b"\n"):
        yield line.removesuffix(b"\r").decode(errors="replace")
