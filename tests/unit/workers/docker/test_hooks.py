"""Hooks from the compose file to the request for their container, and the journal with their output."""

import random
from pathlib import Path

import pytest

from deployments.bids.rules.request import RequestedEnsemble
from deployments.compose.notes import Translation
from deployments.compose.translation import translate_compose
from deployments.ensemble.workload.hooks import HOOKS, PreStartHook
from deployments.logs.rules.query import LogQuery
from deployments.rules.confinement import list_execution_violations
from tests.support.executors.docker_requests import make_request
from workers.docker.hooks.hook_runner import OUTPUT_MAX_BYTES, TRUNCATION_NOTICE, HookJournal
from workers.docker.hooks.rules import build_hook_request


def web(members: str) -> Translation:
    return translate_compose(f"services:\n  web: {{image: a, {members}}}")


@pytest.mark.parametrize("kind", HOOKS)
def test_a_privileged_hook_needs_the_allowance_and_a_later_release(kind: str) -> None:
    done = web(f"{kind}: [{{command: x, privileged: true}}]")
    assert done.ensemble is not None, done.errors
    assert [one.path for one in done.not_carried] == [f"services.web.{kind}[0].privileged"]
    params = done.ensemble.allocations["web"].workload.document()
    assert [one.check for one in list_execution_violations(params, (), (), path="web")] == [
        "confinement.privileged"
    ]
    assert kind in RequestedEnsemble.from_ensemble(done.ensemble).nodes[0].features


@pytest.mark.parametrize(
    ("members", "said"),
    [
        ("post_start: [echo]", "a hook is a map"),
        ("pre_stop: [{user: root}]", "the hook has no command"),
        ("pre_start: [{comand: x}]", "not a field"),
        ("pre_start: [{image: 'A B'}]", "no image name"),
        ("pre_stop: [{command: x, environment: {A: '${secret:A}'}}]", "a hook cannot name a secret"),
        (f"pre_stop: [{'{command: x}, ' * 21}]", "more than 20 hooks"),
    ],
)
def test_a_wrong_hook_is_refused(members: str, said: str) -> None:
    errors = web(members).errors
    assert any(said in error.message for error in errors), errors


@pytest.mark.parametrize(
    ("more", "said"), [("scale: 2", "each of the 2 replicas"), ("restart: always", "a crash")]
)
def test_deploy_lists_a_hook_that_runs_more_often_than_in_compose(more: str, said: str) -> None:
    (note,) = web(f"pre_start: [{{command: x}}], {more}").not_carried
    assert said in note.message


@pytest.mark.parametrize(
    ("image", "gets"), [("", True), ("one.example/tool", True), ("two.example/tool", False)]
)
def test_registry_login_of_a_service_goes_only_to_hooks_from_its_registry(image: str, gets: bool) -> None:
    given = make_request(
        params={"image": "one.example/app", "registry_login": {"username": "a", "password": "b"}}
    )
    assert bool(build_hook_request(given, PreStartHook(image=image)).workload.registry_login) == gets


@pytest.mark.parametrize("seed", range(10))
def test_hook_output_is_merged_into_the_container_log_by_time(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    lines = [(at, chance.choice((1, 2)), b"%d\n" % at) for at in range(1, 30)]
    own = sorted(chance.sample(lines, 10))
    theirs = [line for line in lines if line not in own]
    journal = HookJournal(tmp_path)
    journal.write([own])
    cut, tail = chance.randrange(len(theirs)), chance.randrange(1, 35)
    for query, expected in ((LogQuery(), lines), (LogQuery(tail=tail), lines[-tail:])):
        batches = journal.merge_into_log(query, lambda _: iter([theirs[:cut], theirs[cut:]]), lambda: False)
        assert [piece for batch in batches for piece in batch] == expected


def test_the_output_of_hooks_is_cut_at_its_limit(tmp_path: Path) -> None:
    journal = HookJournal(tmp_path)
    journal.write([[(at, 1, b"x" * 300_000)] for at in range(9)])
    pieces, size = journal.read_output()
    assert pieces[-1][2].endswith(TRUNCATION_NOTICE)
    assert size < OUTPUT_MAX_BYTES + 100
