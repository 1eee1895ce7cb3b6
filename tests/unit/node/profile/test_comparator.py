"""The capability comparator: each part with its verdict, and the rank that preferences weigh."""

from decimal import Decimal

import pytest

from node.machines.rules.resources import Verdict
from node.profile.rules import comparator, preferences
from node.profile.rules.comparator import (
    JobRequirements,
    Preference,
    Traits,
    compare_job_with_node,
    register,
)

JOB = JobRequirements(
    {"cpu_centicores": 100, "ram_bytes": 1 << 30, "disk_bytes": 1 << 30}, dearest=Decimal(2)
)
FREE = {"cpu_centicores": 200, "ram_bytes": 1 << 30, "disk_bytes": 1 << 29}


def test_each_compared_aspect_gets_its_own_verdict() -> None:
    node = Traits(Decimal(2), rtt_ms=1, load=0.5, known=1, free=FREE)
    found = {line.part: line for line in compare_job_with_node(JOB, node).lines}
    assert {name: str(line.verdict) for name, line in found.items()} == {
        "cores": "Better",
        "memory": "Equal",
        "disk": "Worse",
        "price": "Worse",
        "rtt": "Better",
        "load": "Equal",
        "speed": "None",
        "promises": "None",
        "balance": "None",
        "known": "Better",
        "data": "Better",
    }
    assert (found["disk"].needed, found["disk"].available) == ("1 GiB", "512 MiB")
    assert compare_job_with_node(JOB, node).verdict == Verdict.WORSE
    assert compare_job_with_node(JOB, Traits()).verdict == Verdict.NONE


def test_preference_weights_change_the_node_ranking() -> None:
    cheap, near = Traits(Decimal(1), rtt_ms=200), Traits(Decimal(2), rtt_ms=1)
    assert compare_job_with_node(JOB, cheap).rank < compare_job_with_node(JOB, near).rank
    settings, faults = preferences.parse_preferences({"prefer": {"price": 0, "rtt": "9"}})
    assert (settings, faults) == ({"prefer": {"price": 0.0, "rtt": 9.0}}, [])
    chosen = {**comparator.WEIGHTS, **settings["prefer"]}
    assert compare_job_with_node(JOB, near, chosen).rank < compare_job_with_node(JOB, cheap, chosen).rank
    _, (fault,) = preferences.parse_preferences({"prefer": {"luck": 1}})
    assert "there is no weight 'luck'" in fault.message
    assert "price" in fault.message


def test_registered_comparison_aspect_contributes_to_the_rank(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparator, "CRITERIA", dict(comparator.CRITERIA))
    monkeypatch.setattr(comparator, "WEIGHTED_CRITERIA", dict(comparator.WEIGHTED_CRITERIA))

    class Green(Preference):
        name, about, weight = "green", "how little of its power is green", 3.0

        def burden(self, job: JobRequirements, node: Traits) -> float:
            return 0.25

    before = compare_job_with_node(JOB, Traits()).rank
    register(Green())
    assert compare_job_with_node(JOB, Traits()).rank == before + 0.75
    with pytest.raises(ValueError, match="green"):
        register(Green())
