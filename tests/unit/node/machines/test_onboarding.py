"""What may be offered: limits, intervals that would pass, and every broken one at once."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from node.machines.rules.gpus import Gpu
from node.machines.rules.ledger import Headroom
from node.machines.rules.onboarding import (
    OnboardingLimits,
    OnboardingOffer,
    parse_onboarding_offer,
    validate_onboarding_offer,
)
from node.machines.rules.resources import Resources
from tests.support.node.hardware import FACTS, GIB

BASE = OnboardingOffer(100, 2 * GIB, 10 * GIB)
IDLE = Headroom(ram_bytes=15 * GIB)


def offer(cpu: Any = 2, ram: Any = 4, disk: Any = 20, gpus: str = "", no_gpu: bool = True) -> OnboardingOffer:
    resources = {"cpu": {"cores": cpu}, "ram": {"size": ram}, "disk": {"size": disk}}
    read, reasons = parse_onboarding_offer(resources, gpus, no_gpu, FACTS, BASE)
    assert not reasons
    return read


def weigh(asked: OnboardingOffer, **changes: Any) -> Resources:
    values: dict[str, Any] = {
        "limits": OnboardingLimits(),
        "disk_free_bytes": 100 * GIB,
        "headroom": IDLE,
        "reserved": Resources(),
    }
    return validate_onboarding_offer(asked, FACTS, **values | changes)


def refusal(asked: OnboardingOffer, **changes: Any) -> Refusal:
    with pytest.raises(Refusal) as caught:
        weigh(asked, **changes)
    return caught.value


def test_bare_numbers_are_gib_and_texts_carry_units() -> None:
    assert weigh(offer(ram="2048MiB", disk="10GB")) == Resources(200, 2 * GIB, 10 * 10**9)
    assert weigh(offer(ram=4 * GIB, disk=20 * GIB)) == weigh(offer(ram=4, disk=20))


def test_every_violated_limit_is_reported_with_its_allowed_range() -> None:
    refused = refusal(offer(cpu=5, ram=15, disk=95))
    assert refused.code == "capacity_not_met"
    assert [reason.path for reason in refused.reasons] == ["cpu.cores", "ram.size", "disk.size"]
    assert refused.reasons[0].message == "cores must be between 1 core and 4 cores, not 5 cores"
    assert refused.reasons[1].available == "1.61 GiB to 14.39 GiB"
    assert refused.reasons[2].available == "1 GiB to 90 GiB"


def test_offer_below_the_minimums_is_refused() -> None:
    refused = refusal(offer(cpu=0.5, ram=1, disk="1023MiB"))
    assert [reason.path for reason in refused.reasons] == ["cpu.cores", "ram.size", "disk.size"]


def test_full_disk_is_reported_as_too_small_to_offer() -> None:
    refused = refusal(offer(disk=1), disk_free_bytes=GIB)
    assert "out of range, 1 GiB at least, but only 921.59 MiB" in refused.detail


def test_memory_used_by_other_programs_cannot_be_offered() -> None:
    refused = refusal(offer(ram=8), headroom=Headroom(ram_bytes=4 * GIB))
    assert refused.code == "machine_has_high_usage"
    assert [reason.check for reason in refused.reasons] == ["machine.ram"]


def test_offer_cannot_drop_below_the_reserved_resources() -> None:
    refused = refusal(offer(cpu=1, ram=2), reserved=Resources(150, 3 * GIB, GIB))
    assert refused.code == "demand_too_high"
    assert all(reason.message.startswith("Demand too high") for reason in refused.reasons)
    assert weigh(offer(cpu=1.5, ram=3), reserved=Resources(150, 3 * GIB, GIB)).cpu_centicores == 150


def test_gpus_are_offered_by_index_with_optional_vram() -> None:
    assert weigh(offer(gpus="0:8", no_gpu=False)).gpus[0].vram_bytes == 8 * GIB
    assert weigh(offer(gpus="0", no_gpu=False)).gpus[0].vram_bytes == 36 * GIB
    assert weigh(offer(no_gpu=False)).gpus[0].uuid == "GPU-a"
    assert weigh(offer()).gpus == ()
    assert "VRAM" not in refusal(offer(gpus="0:39", no_gpu=False)).reasons[0].path
    assert refusal(offer(gpus="0:39", no_gpu=False)).reasons[0].path == "gpus.0.vram"


def test_vram_used_by_other_programs_cannot_be_offered() -> None:
    headroom = Headroom(ram_bytes=15 * GIB, gpu_vram_bytes={FACTS.gpus[0].identity: 4 * GIB})
    assert refusal(offer(gpus="0:8", no_gpu=False), headroom=headroom).reasons[0].check == "machine.gpus"


@pytest.mark.parametrize(
    ("resources", "gpus", "no_gpu", "words"),
    [
        ({"cpu": {"cores": "two"}}, "", True, "must be a valid number"),
        ({"ram": {"size": "4 blobs"}}, "", True, "unknown unit"),
        ({"disk": {"size": float("nan")}}, "", True, "must be a valid number"),
        ({}, "0:4", True, "exclude each other"),
        ({}, "7:4", False, "not a GPU of this machine"),
        ({}, "0:4,0:4", False, "named twice"),
        ({}, "first", False, "is not index:VRAM"),
    ],
)
def test_unparsable_offer_is_reported_with_a_reason(
    resources: Any, gpus: str, no_gpu: bool, words: str
) -> None:
    _, reasons = parse_onboarding_offer(resources, gpus, no_gpu, FACTS, BASE)
    assert any(words in reason.message for reason in reasons)


def test_gpus_in_the_config_are_resolved_by_identity() -> None:
    resources = {
        "cpu": {"cores": 1},
        "ram": {"size": 4},
        "disk": {"size": 4},
        "gpus": [{"uuid": "gpu-A", "vram": "6GiB"}],
    }
    read, reasons = parse_onboarding_offer(resources, "", False, FACTS, BASE)
    assert not reasons
    assert read.gpus == (Gpu(0, "NVIDIA", "A100", "GPU-a", "0000:01:00.0", 6 * GIB),)


@given(st.integers(0, 700), st.integers(0, 20 * GIB), st.integers(0, 150 * GIB))
def test_accepted_offer_is_within_every_limit(cores: int, ram: int, disk: int) -> None:
    try:
        amount = weigh(OnboardingOffer(cores, ram, disk, ()))
    except Refusal as refused:
        assert refused.reasons
    else:
        assert 100 <= amount.cpu_centicores <= 400
        assert 16 * GIB <= amount.ram_bytes * 10 <= 9 * 16 * GIB
        assert GIB <= amount.disk_bytes <= 90 * GIB
