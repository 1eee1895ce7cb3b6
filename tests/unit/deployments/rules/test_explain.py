"""Reasons as people read them: every member there, numbers once, a hint for every named cause."""

import re

import pytest

from capabilities.rules.refusal import Oversize, OversizeScope, Reason
from deployments.ensemble.model import ResourceSpec
from deployments.queue.statements import build_queue_reason
from deployments.rules.failures import CAUSES, build_failure_reason
from deployments.rules.reasons import (
    REASON_FIELDS,
    build_reason_line,
    describe_reason,
    fill_reason_fields,
    read_oversize,
)
from deployments.rules.states import Status
from deployments.statements.placement import build_placement_failure
from deployments.statements.steps import DeadlinePassed, UnreadyService
from workers.executors.base import Cause

CPU = {
    "check": "cpu",
    "message": "cpu: 4 cores needed, 1.5 cores available",
    "needed": "4 cores",
    "available": "1.5 cores",
}


def test_reason_line_has_every_field() -> None:
    made = build_reason_line(Reason("cpu", "too few", needed="2", available="1"), subject="here", peer="box")
    assert tuple(made) == (*REASON_FIELDS, "oversize", "oversize_advice", "shortage_cause")
    assert (made["subject"], made["peer"], made["path"]) == ("here", "box", "")
    assert build_reason_line(Reason("x", "y", path="nodes.a"))["subject"] == "nodes.a"


def test_reason_text_states_its_amounts_only_once() -> None:
    assert describe_reason(CPU) == CPU["message"]
    assert (
        describe_reason({"message": "too few", "needed": "2", "available": "1"})
        == "too few (2 wanted, 1 available)"
    )
    assert str(build_queue_reason([CPU, CPU])) == "waiting: 4 cores wanted, 1.5 cores free"
    assert (
        build_queue_reason([{"check": "draining", "message": "no new work", "needed": "a", "available": "b"}])
        .describe_needs()
        .startswith("no new")
    )


def test_placement_failure_mentions_the_number_of_further_reasons() -> None:
    assert str(build_placement_failure(("a",), [])) == "no machine fits: no machine answered for a"
    assert str(build_placement_failure(("a", "b"), [CPU])) == f"no machine fits: a, b: {CPU['message']}"
    assert str(build_placement_failure(("here",), [CPU])) == f"no machine fits: {CPU['message']}"
    assert str(build_placement_failure(("a",), [CPU, CPU, CPU])).endswith("(and 2 more reasons)")


@pytest.mark.parametrize(
    ("refusals", "first"),
    [
        ([("pc", "cpu", "yes"), ("pc", "ram", "")], "ram"),
        ([("own", "onboarding", ""), ("lender", "cpu", "yes"), ("lender", "gpus", "")], "gpus"),
        ([("own", "onboarding", ""), ("lender", "cpu", "yes")], "cpu"),
        ([("own", "gpus", ""), ("lender", "cpu", "yes")], "cpu"),
    ],
)
def test_placement_failure_names_the_decisive_reason(refusals, first) -> None:
    reasons = [
        {"subject": "a", "peer": peer, "check": check, "message": check, "passing": passing}
        for peer, check, passing in refusals
    ]
    for ordered in (reasons, reasons[::-1]):
        assert build_placement_failure(("a",), ordered).decisive_check.check == first


def test_missed_deadline_names_the_awaited_allocations() -> None:
    unready = tuple(UnreadyService(name, "image 62 %") for name in "abcd")
    assert str(DeadlinePassed(Status.PROVISIONING, unready)) == (
        "the deadline passed while starting: waited for a (image 62 %), b (image 62 %), c (image 62 %) and 1 more"
    )
    assert (
        str(DeadlinePassed(Status.PREPARING))
        == "the deadline passed while finding a machine: waited for a bid"
    )


@pytest.mark.parametrize("cause", sorted(set(Cause) - {"completed", "stopped"}))
def test_every_cause_has_its_hint(cause: str) -> None:
    assert cause in CAUSES
    made = build_failure_reason(
        subject="here.one", peer="box", deployment="d" * 64, cause=cause, exit_code=None
    )
    assert tuple(made) == REASON_FIELDS
    assert all(made[member] for member in REASON_FIELDS if member not in ("path", "passing"))
    assert "{" not in made["hint"]


def test_kill_for_memory_names_only_the_limit_that_has_ended_it() -> None:
    reason = build_failure_reason(
        subject="here.one",
        peer="box",
        deployment="d",
        cause="oom_killed",
        detail="killed for memory: the limit is 4 GiB",
        resources=ResourceSpec(ram_bytes=1 << 30, details={"ram": {"limit": 8 << 30}}),
    )
    assert re.findall(r"\d+ GiB", str(reason)) == ["4 GiB"]
    assert "resources.ram.limit" in reason["hint"] and "resources.ram.size" not in reason["hint"]


def test_limit_failure_states_the_size_of_the_limit() -> None:
    needs = ResourceSpec(ram_bytes=64 << 20)
    made = build_failure_reason(
        subject="here.one", peer="box", deployment="d", cause="oom_killed", resources=needs
    )
    assert made["available"] == "a limit of 64 MiB"
    assert "give one more memory (resources.ram.size)" in made["hint"]
    assert (
        build_failure_reason(subject="a.b", peer="", deployment="", cause="exit_code", exit_code=3)[
            "available"
        ]
        == "exit code 3"
    )


@pytest.mark.parametrize(
    ("hint", "oversize"),
    [
        ("any words", Oversize(OversizeScope.ALL_MACHINES, "ask for less")),
        ("no machine is this large: x", None),
    ],
)
def test_demand_is_oversized_by_its_field_and_not_by_its_hint(hint: str, oversize: Oversize | None) -> None:
    received = fill_reason_fields(build_reason_line(Reason("cpu", "too few", hint=hint, oversize=oversize)))
    assert read_oversize(received) == oversize
    assert build_placement_failure(["web"], [received]).exceeds_all_machines is (oversize is not None)


@pytest.mark.parametrize(("cause", "suffix"), [("volumes hold it", "; volumes hold it"), ("", "")])
def test_queue_names_the_shortage_cause_of_the_field_and_not_of_the_message(cause: str, suffix: str) -> None:
    reason = Reason(
        "disk", "too little; other words", needed="2 GiB", available="1 GiB", shortage_cause=cause
    )
    assert (
        str(build_queue_reason([build_reason_line(reason)])) == f"waiting: 2 GiB wanted, 1 GiB free{suffix}"
    )
