"""Reads the request to a hook, and decides whether it asks for a new version.

The request only says when to look. The site takes nothing that it deploys from it.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import parse_qs

HEADS: Final = "refs/heads/"
TAGS: Final = "refs/tags/"
SHOWN_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class Event:
    """The cause of a request. `ref` is the branch or tag that it concerns, and `default` the repository's own.

    `idle` says why it can bring nothing new. `delivery` is the sender's id, which a repeat keeps.
    """

    sender: str = ""
    kind: str = ""
    ref: str = ""
    default: str = ""
    idle: str = ""
    delivery: str = ""

    @property
    def words(self) -> str:
        """The event for a log."""
        what = f"{self.kind} of {_short(self.ref)}" if self.ref else self.kind
        return f"{self.sender}: {what}" if self.sender else "a plain request"

    def ignored(self, followed: Collection[str]) -> str:
        """Say why it changes nothing; empty if it may. `followed` has the refs of the deployment's repositories.

        An empty ref stands for the default branch, which a deployment without repositories follows, too.
        """
        if self.idle or not self.ref:
            return self.idle
        wanted = {one or self.default for one in followed or [""]}
        # A sender that does not name its default branch may mean it, and a needless look does no harm.
        if "" in wanted or any(self.ref in (one, HEADS + one, TAGS + one) for one in wanted):
            return ""
        return f"the deployment follows only {', '.join(sorted(map(_short, wanted)))}"


def event_of(headers: Mapping[str, str], body: bytes) -> Event:
    """Return the event of a request whose headers have names in lower case. Gitea and Forgejo send GitHub's headers."""
    if kind := headers.get("x-github-event"):
        event, delivery = _of_github(kind, _document(body)), headers.get("x-github-delivery")
    elif kind := headers.get("x-gitlab-event"):
        event, delivery = _of_gitlab(kind, _document(body)), headers.get("idempotency-key")
    else:
        event, delivery = Event(), headers.get("idempotency-key")
    return replace(event, kind=_shown(event.kind), delivery=_shown(delivery or ""))


def _of_github(kind: str, document: object) -> Event:
    event = Event("GitHub", kind, default=_at(document, "repository", "default_branch"))
    match kind:
        case "ping":
            return replace(event, idle="the hook works; a ping changes nothing")
        case "push":
            return _pushed(event, document)
        case "workflow_run":
            event = replace(event, ref=_at(document, "workflow_run", "head_branch"))
            return _finished(event, _at(document, "workflow_run", "conclusion"))
        case "package" | "registry_package":
            return event
    return replace(event, idle="only pushes, workflow runs and packages count")


def _of_gitlab(kind: str, document: object) -> Event:
    kind = kind.lower().removesuffix(" hook")
    event = Event("GitLab", kind, default=_at(document, "project", "default_branch"))
    match kind:
        case "push" | "tag push":
            return _pushed(event, document)
        case "pipeline":
            event = replace(event, ref=_at(document, "object_attributes", "ref"))
            return _finished(event, _at(document, "object_attributes", "status"))
    return replace(event, idle="only pushes and pipelines count")


def _pushed(event: Event, document: object) -> Event:
    if not (ref := _at(document, "ref")):
        return replace(event, idle="its body names no branch or tag")
    deleted = set(_at(document, "after")) == {"0"}
    return replace(event, ref=ref, idle="the push has deleted it" if deleted else "")


def _finished(event: Event, status: str) -> Event:
    return event if status == "success" else replace(event, idle="it has not ended with success")


def _document(body: bytes) -> object:
    """Return the JSON of a body, or of its form field `payload`; None if there is none."""
    try:
        if body.startswith(b"payload="):
            return json.loads(parse_qs(body.decode(), max_num_fields=16)["payload"][0])
        return json.loads(body)
    except (ValueError, KeyError, RecursionError):
        return None


def _at(document: object, *path: str) -> str:
    for key in path:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, str) else ""


def _short(ref: str) -> str:
    return _shown(ref.removeprefix(HEADS).removeprefix(TAGS))


def _shown(text: str) -> str:
    return "".join(filter(str.isprintable, text[:SHOWN_MAX]))
