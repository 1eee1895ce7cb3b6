"""Which jobs end when a pool of disk space runs out, and how a job continues after a limit."""

import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deployments.ensemble.model import ResourceSpec
from deployments.rules.failures import build_failure_reason
from deployments.rules.limit_hints import NO_SERIES, Series, suggest_duration, suggest_size
from deployments.rules.limits import DiskPool, DiskUse, choose_jobs_to_stop, estimate_disk_limit
from dmsweb.cli.help.table import strip_noun
from dmsweb.pages.wording.commands import HintCommand, split_hint_commands
from node.machines.rules.quantities import parse_bytes
from node.machines.rules.resources import Resources

MIB = 1 << 20
FIXED = ResourceSpec(ram_bytes=256 * MIB, disk_bytes=768 * MIB)
ELASTIC = ResourceSpec(
    ram_bytes=256 * MIB, disk_bytes=512 * MIB, details={"ram": {"limit": "offer"}, "disk": {"limit": "free"}}
)


def test_job_furthest_over_its_reservation_ends_first() -> None:
    small, large = DiskUse("small", 10, 30, True), DiskUse("large", 10, 60, True)
    service, reserved = DiskUse("service", 0, 70), DiskUse("reserved", 100, 90, True)
    uses = [small, large, service, reserved]

    def choose(unreserved_bytes: int) -> list[DiskUse]:
        return list(choose_jobs_to_stop(uses, [DiskPool.from_unreserved("offer", unreserved_bytes, uses)]))

    assert choose(140) == []
    assert choose(139) == [large]
    assert choose(89) == choose(0) == [large, small]


def test_stopping_a_job_for_one_pool_also_relieves_the_others() -> None:
    first, second = DiskUse("first", 10, 30, True), DiskUse("second", 10, 60, True)
    quota, offer = DiskPool("quota", -15, {"first"}), DiskPool("offer", -5, {"first", "second"})
    assert choose_jobs_to_stop([first, second], [offer, quota]) == {first: quota}


@given(st.integers(1, 100), st.integers(0, 100), st.integers(0, 400))
def test_job_that_may_go_on_has_space_to_store_and_restore_its_results(
    results: int, scratch: int, size: int
) -> None:
    use = DiskUse("job", 0, results + scratch, True, results_bytes=results)
    pool = DiskPool.from_unreserved("offer", size, [use])
    # At its peak, the next attempt has the first archive, its own files, and the second archive.
    fits = results + use.used_bytes + results <= size
    assert (
        (not choose_jobs_to_stop([use], [pool])) == fits == (estimate_disk_limit(use, pool) >= use.used_bytes)
    )

    resumed = DiskUse("job", 0, results + scratch, True, results_bytes=results, stored_bytes=results)
    assert DiskPool.from_unreserved("offer", size - results, [resumed]).left_bytes == pool.left_bytes


def list_hint_commands(cause: str, resources: ResourceSpec, series: Series = NO_SERIES) -> list[str]:
    hint = build_failure_reason(
        subject="here.main", peer="pc", deployment="ab" * 32, cause=cause, resources=resources, series=series
    )["hint"]
    assert "allocations." not in hint
    commands = (part.text for part in split_hint_commands(hint) if isinstance(part, HintCommand))
    return [shlex.join(strip_noun(command.split()[1:])) for command in commands]


@pytest.mark.parametrize(
    ("cause", "resources", "commands"),
    [
        ("oom_killed", FIXED, ["resize abababab --ram 512MiB"]),
        ("disk_limit", FIXED, ["resize abababab --disk 2GiB"]),
        ("oom_killed", ELASTIC, ["start abababab", "resize abababab --ram SIZE"]),
        ("disk_limit", ELASTIC, ["start abababab", "resize abababab --disk SIZE"]),
        ("pids_limit", FIXED, ["start abababab"]),
        ("idle_gpus", FIXED, ["start abababab"]),
        ("lease_over", FIXED, ["start abababab"]),
        ("site_offline", FIXED, ["start abababab", "budget set"]),
    ],
)
def test_hint_of_a_limit_names_the_command_that_continues_the_job(
    cause: str, resources: ResourceSpec, commands: list[str]
) -> None:
    assert list_hint_commands(cause, resources) == commands


def test_task_of_an_array_continues_with_retry() -> None:
    commands = list_hint_commands("oom_killed", FIXED, Series(array_id="cd" * 16))
    assert commands == ["array retry cdcdcdcd --ram 512MiB"]


@given(st.integers(1, 1 << 44))
def test_suggested_size_is_a_valid_option_above_the_limit(limit_bytes: int) -> None:
    assert parse_bytes(suggest_size(limit_bytes)) >= 2 * limit_bytes


@given(st.integers(1, 1 << 44), st.integers(1, 1 << 44))
def test_suggested_size_never_exceeds_the_largest_offer(limit_bytes: int, max_bytes: int) -> None:
    if size := suggest_size(limit_bytes, max_bytes):
        assert limit_bytes < parse_bytes(size) <= max_bytes
    else:
        assert max_bytes < limit_bytes + MIB


@pytest.mark.parametrize(
    ("cause", "resources", "offer_mib", "advice"),
    [
        ("oom_killed", FIXED, 300, "--ram 300MiB"),
        ("disk_limit", FIXED, 1024, "--disk 1GiB"),
        ("oom_killed", FIXED, 256, "no machine is known to offer more than 256 MiB"),
        ("oom_killed", ELASTIC, 512, "if it needs more than 512 MiB, no known machine fits it"),
    ],
)
def test_advice_stays_within_the_largest_offer(
    cause: str, resources: ResourceSpec, offer_mib: int, advice: str
) -> None:
    offer = Resources(ram_bytes=offer_mib * MIB, disk_bytes=offer_mib * MIB)
    reason = build_failure_reason(
        subject="here.main", peer="pc", deployment="ab", cause=cause, resources=resources, largest_offer=offer
    )
    assert advice in reason["hint"]


def test_suggested_duration_has_a_readable_unit() -> None:
    assert [suggest_duration(seconds) for seconds in (1, 600, 43_200)] == ["2s", "20m", "24h"]
