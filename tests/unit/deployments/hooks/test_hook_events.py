"""The events of GitHub, GitLab and other senders, and which of them count."""

import json
import random
from typing import Any
from urllib.parse import urlencode

import pytest

from deployments.hooks.rules import parse_hook_event

HUB, LAB = "x-github-event", "x-gitlab-event"
DEFAULT = {"repository": {"default_branch": "main"}, "project": {"default_branch": "main"}}
MAIN, DEV, TAG = ({"ref": f"refs/{name}"} for name in ("heads/main", "heads/dev", "tags/v1"))


@pytest.mark.parametrize(
    ("headers", "body", "followed", "counts"),
    [
        ({}, DEV, ["main"], True),
        ({HUB: "ping"}, {}, [], False),
        ({HUB: "star"}, {}, [], False),
        ({HUB: "package"}, {}, [], True),
        ({HUB: "package"}, {"action": "deleted"}, [], False),
        ({HUB: "action_run_success"}, {"run": {"prettyref": "main"}}, ["main"], True),
        ({HUB: "action_run_success"}, {"run": {"prettyref": "#7"}}, ["main"], False),
        ({}, {"events": [{"action": "push", "target": {"tag": "1"}}]}, [], True),
        ({}, {"events": [{"action": "push", "target": {"digest": "a layer"}}]}, [], False),
        ({}, {"events": [{"action": "pull", "target": {"tag": "1"}}]}, [], False),
        ({}, {"action": "delete", "target": {"repository": "shop"}}, [], False),
        ({}, {"type": "PUSH_ARTIFACT", "event_data": {}}, [], True),
        ({}, {"type": "PULL_ARTIFACT", "event_data": {}}, [], False),
        ({HUB: "push"}, MAIN, [], True),
        ({HUB: "push"}, DEV, [], False),
        ({HUB: "push"}, DEV, [""], False),
        ({HUB: "push"}, MAIN, ["dev"], False),
        ({HUB: "push"}, DEV, ["", "dev"], True),
        ({HUB: "push"}, DEV, ["refs/heads/dev"], True),
        ({HUB: "push"}, MAIN, ["a" * 40], False),
        ({HUB: "push"}, MAIN | {"after": "0" * 40}, ["main"], False),
        ({HUB: "push"}, {}, ["main"], False),
        ({HUB: "workflow_run"}, {"workflow_run": {"head_branch": "main", "conclusion": "success"}}, [], True),
        ({HUB: "workflow_run"}, {"workflow_run": {"head_branch": "dev", "conclusion": "success"}}, [], False),
        ({HUB: "workflow_run"}, {"workflow_run": {"head_branch": "main", "conclusion": None}}, [], False),
        ({LAB: "Push Hook"}, MAIN, [""], True),
        ({LAB: "Push Hook"}, DEV, ["main"], False),
        ({LAB: "Tag Push Hook"}, TAG, ["v1"], True),
        ({LAB: "Issue Hook"}, {}, [], False),
        ({LAB: "Pipeline Hook"}, {"object_attributes": {"ref": "main", "status": "success"}}, [], True),
        ({LAB: "Pipeline Hook"}, {"object_attributes": {"ref": "main", "status": "running"}}, [], False),
    ],
)
def test_event_is_ignored_unless_it_may_bring_a_change(
    headers: dict[str, str], body: dict[str, Any], followed: list[str], counts: bool
) -> None:
    text = json.dumps(body | DEFAULT)
    for sent in (text, urlencode({"payload": text})):
        assert (parse_hook_event(headers, sent.encode()).find_ignore_reason(followed) is None) == counts


def test_any_body_gives_a_short_printable_description() -> None:
    chance = random.Random(38)
    texts = ["\0\n\ud800" * 40, "refs/heads/" + "ä" * 300, "", 7, None, [], {"default_branch": "\0"}]
    for _ in range(500):
        body = json.dumps(
            {key: chance.choice(texts) for key in ("ref", "after", "repository", "workflow_run")}
        )
        sent = (
            chance.choice([b"", b"payload=", b"[" * 5000, b"\xff"])
            + body.encode()[: chance.choice([9, None])]
        )
        kind = chance.choice(["push", "Push Hook", "workflow_run", "x" * 500])
        event = parse_hook_event({chance.choice([HUB, LAB]): kind, "idempotency-key": "k" * 99}, sent)
        assert f"{event.words}{event.find_ignore_reason([''])}".isprintable()
        assert len(event.words) <= 160
        assert len(event.delivery) <= 64


def run_of(name: str, path: str) -> dict[str, Any]:
    return {"workflow_run": {"head_branch": "main", "conclusion": "success", "name": name, "path": path}}


@pytest.mark.parametrize(
    ("headers", "body", "counts"),
    [
        ({HUB: "workflow_run"}, run_of("Lint", ".github/workflows/lint.yml"), False),
        ({HUB: "workflow_run"}, run_of("Build", ".github/workflows/build.yml"), True),
        ({HUB: "workflow_run"}, run_of("", "build.yml@refs/heads/main"), True),
        ({HUB: "action_run_success"}, {"run": {"prettyref": "main", "workflow_id": "build.yml"}}, True),
        ({HUB: "action_run_success"}, {"run": {"prettyref": "main", "workflow_id": "lint.yml"}}, False),
        ({HUB: "push"}, MAIN, False),
        ({}, {}, True),
    ],
)
def test_named_workflow_limits_triggers_to_that_workflow_and_bare_posts(headers, body, counts) -> None:
    assert (
        parse_hook_event(headers, json.dumps(body).encode()).find_ignore_reason(["main"], "build.yml") is None
    ) == counts
