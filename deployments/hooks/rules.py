"""Reads the request to a hook, and decides whether it asks for a new version.

The request only says when to look. The site takes nothing that it deploys from it.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import parse_qs

from capabilities.rules.statements import Statement
from deployments.hooks.statements import (
    HookEventIrrelevant,
    HookRefNotFollowed,
    HookWaitsForWorkflow,
    Irrelevance,
)

HEADS: Final = "refs/heads/"
TAGS: Final = "refs/tags/"
SHOWN_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class HookEvent:
    """The cause of a request. `ref` is the branch or tag that it concerns, and `default` the repository's own.

    `irrelevance` says why it can bring nothing new. `delivery` is the sender's id, which a repeat keeps. `workflow`
    has the name and the file of a workflow that has run.
    """

    sender: str = ""
    kind: str = ""
    ref: str = ""
    default: str = ""
    irrelevance: Irrelevance | None = None
    delivery: str = ""
    workflow: tuple[str, ...] = ()

    @property
    def words(self) -> str:
        """The event for a log."""
        subject = f"{self.kind} of {_shorten_ref(self.ref)}" if self.ref else self.kind
        return f"{self.sender}: {subject}" if self.sender else "a plain request"

    def find_ignore_reason(self, followed: Collection[str], workflow: str = "") -> Statement | None:
        """Say why it changes nothing; None if it may. `followed` has the refs of the deployment's repositories.

        An empty ref stands for the default branch, which a deployment without repositories follows, too. If the
        hook names a `workflow`, no other counts, and no push: it comes before the workflow has run.
        """
        if self.irrelevance:
            return HookEventIrrelevant(self.irrelevance)
        if workflow and (self.ref or self.workflow) and workflow not in self.workflow:
            return HookWaitsForWorkflow(workflow)
        if not self.ref:
            return None
        wanted = {ref or self.default for ref in followed or [""]}
        # A sender that does not name its default branch may mean it, and a needless look does no harm.
        if "" in wanted or any(self.ref in (ref, HEADS + ref, TAGS + ref) for ref in wanted):
            return None
        return HookRefNotFollowed(tuple(sorted(map(_shorten_ref, wanted))))


def parse_hook_event(headers: Mapping[str, str], body: bytes) -> HookEvent:
    """Return the event of a request whose headers have names in lower case. Gitea and Forgejo send GitHub's headers."""
    if kind := headers.get("x-github-event"):
        event, delivery = _parse_github_event(kind, _parse_body(body)), headers.get("x-github-delivery")
    elif kind := headers.get("x-gitlab-event"):
        event, delivery = _parse_gitlab_event(kind, _parse_body(body)), headers.get("idempotency-key")
    else:
        event, delivery = _parse_registry_event(_parse_body(body)), headers.get("idempotency-key")
    return replace(event, kind=_sanitize_text(event.kind), delivery=_sanitize_text(delivery or ""))


def _parse_github_event(kind: str, document: object) -> HookEvent:
    event = HookEvent("GitHub", kind, default=_get_nested_text(document, "repository", "default_branch"))
    match kind:
        case "ping":
            return replace(event, irrelevance=Irrelevance.PING)
        case "push":
            return _add_push_details(event, document)
        case "workflow_run":
            ref, name, path, end = (
                _get_nested_text(document, kind, key) for key in ("head_branch", "name", "path", "conclusion")
            )
            # Gitea writes the file as `build.yml@refs/heads/main`.
            file = path.partition("@")[0].rpartition("/")[2]
            return _ignore_unless_success(replace(event, ref=ref, workflow=(name, file)), end)
        case "action_run_success":
            ref, file = (_get_nested_text(document, "run", key) for key in ("prettyref", "workflow_id"))
            default = _get_nested_text(document, "run", "repository", "default_branch")
            return HookEvent("Forgejo", kind, ref=ref, default=default, workflow=(file,))
        case "package" | "registry_package":
            return (
                replace(event, irrelevance=Irrelevance.PACKAGE_DELETED)
                if _get_nested_text(document, "action") == "deleted"
                else event
            )
    return replace(event, irrelevance=Irrelevance.OTHER_GITHUB_EVENT)


def _parse_gitlab_event(kind: str, document: object) -> HookEvent:
    kind = kind.lower().removesuffix(" hook")
    event = HookEvent("GitLab", kind, default=_get_nested_text(document, "project", "default_branch"))
    match kind:
        case "push" | "tag push":
            return _add_push_details(event, document)
        case "pipeline":
            ref, name, status = (
                _get_nested_text(document, "object_attributes", key) for key in ("ref", "name", "status")
            )
            return _ignore_unless_success(replace(event, ref=ref, workflow=(name,)), status)
    return replace(event, irrelevance=Irrelevance.OTHER_GITLAB_EVENT)


def _parse_registry_event(document: object) -> HookEvent:
    """Return the event of a registry's report, or that of a plain request.

    A registry also reports each pull, and the site pulls for each call. One push is a report for each of its layers.
    """
    match document:
        case {"events": [{"action": str(), "target": dict()}, *_] as events}:
            tagged = any(
                _get_nested_text(event, "action") == "push" and _get_nested_text(event, "target", "tag")
                for event in events
            )
        case {"action": str(action), "target": {"repository": str()}}:  # Azure's
            tagged = action == "push"
        case {"type": str(kind), "event_data": dict()}:  # Harbor
            tagged = kind == "PUSH_ARTIFACT"
        case _:
            return HookEvent()
    return (
        HookEvent("a registry", "push")
        if tagged
        else HookEvent("a registry", "report", irrelevance=Irrelevance.OTHER_REGISTRY_EVENT)
    )


def _add_push_details(event: HookEvent, document: object) -> HookEvent:
    if not (ref := _get_nested_text(document, "ref")):
        return replace(event, irrelevance=Irrelevance.NO_REF)
    deleted = set(_get_nested_text(document, "after")) == {"0"}
    return replace(event, ref=ref, irrelevance=Irrelevance.REF_DELETED if deleted else None)


def _ignore_unless_success(event: HookEvent, status: str) -> HookEvent:
    return event if status == "success" else replace(event, irrelevance=Irrelevance.UNSUCCESSFUL)


def _parse_body(body: bytes) -> object:
    """Return the JSON of a body, or of its form field `payload`; None if there is none."""
    try:
        if body.startswith(b"payload="):
            return json.loads(parse_qs(body.decode(), max_num_fields=16)["payload"][0])
        return json.loads(body)
    except ValueError, KeyError, RecursionError:
        return None


def _get_nested_text(document: object, *path: str) -> str:
    for key in path:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, str) else ""


def _shorten_ref(ref: str) -> str:
    return _sanitize_text(ref.removeprefix(HEADS).removeprefix(TAGS))


def _sanitize_text(text: str) -> str:
    return "".join(filter(str.isprintable, text[:SHOWN_MAX]))
