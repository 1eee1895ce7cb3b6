"""An owner takes the machine, or one of its cards, back from guests."""

import math
import os
from datetime import datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest
import time_machine
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.lending.pauses import find_eviction_grace_s, list_pauses
from deployments.lending.selectors import load_lending_status
from deployments.lending.services import pause_lending, resume_lending
from deployments.models import Bid, LendingPause
from deployments.statements.pauses import OwnerTookMachineBack
from dmsweb.cli.lending import count_seconds_until
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import GpuUse
from node.models import Node, Onboarding, Volume
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.eviction import sweep, take_back
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from tests.support.node.hardware import FixedProbe, make_usage
from workers.probes.gpu import GpuProcess
from workers.probes.gpu_use import GpuSnapshot
from workers.runner.request import build_work_order
from workers.runner.samples import OwnerWatch

pytestmark = [pytest.mark.django_db, pytest.mark.ci]
GIB = factories.GIB
CARDS = [
    Gpu(index=index, vendor="NVIDIA", model="RTX 4090", uuid=f"GPU-{index}", vram_bytes=24 * GIB)
    for index in (0, 1)
]


def confirm_stop(guest, name):
    factories.report_ended(guest.row(name), "stopped", None)
    deployment_advance(guest.key)


def build_gpu_task(cards=1):
    task = factories.make_allocation()
    task["resources"]["gpus"] = [{"vendor": "NVIDIA"}] * cards
    return factories.make_ensemble({"main": task})


@pytest.fixture
def gpu_guests(node, other, monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe(make_usage(gpus=tuple(map(GpuUse, CARDS)))))
    Onboarding.objects.update(gpus=[card.document() for card in CARDS])
    Node.objects.update(preferences={"interruptible": True})
    guests = [FakeOrchestrator(other, node, build_gpu_task(), key=letter * 64) for letter in "ab"]
    for guest in guests:
        guest.run("main")
    return guests


def list_evicted(node, guests):
    sweep(node)
    return [guest.row("main").stopping for guest in guests]


def test_taking_back_evicts_guests_with_a_reason_and_keeps_own_work(node, site):
    site.run("two")
    own = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"own": factories.make_allocation()})
    )
    deployment_advance(own.pk)
    factories.started(own.allocations.get())

    take_back(node, until=timezone.now() + timedelta(hours=3))

    report = site.report()["two", 1]
    assert report.interruption == "evicted" and "has taken it back until" in report.given_back
    assert isinstance(report.stop_reason, OwnerTookMachineBack) and report.stop_reason.machine == node.name
    assert find_eviction_grace_s(site.row("two"), timezone.now()) == 60
    assert find_eviction_grace_s(own.allocations.get(), timezone.now()) == math.inf
    assert deployment_advance(own.pk) == "Running"
    confirm_stop(site, "two")
    assert site.job.outcome == "stopped"


def test_guest_grace_caps_the_stop_timeout_that_the_engine_gets_for_guests(node, site):
    Node.objects.update(preferences={"guest_grace": 4})
    site.run("two")
    own = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"own": factories.make_allocation()})
    )
    deployment_advance(own.pk)

    orders = [build_work_order(row, make_folders=False) for row in (site.row("two"), own.allocations.get())]

    assert [order.stop_timeout_s for order in orders] == [4, 10]


def test_guest_that_is_still_starting_leaves_too(node, site):
    site.hold("two")
    site.wish("run", "two").send()
    take_back(node)
    assert site.row("two").stopping


def test_pause_ends_by_itself(node, site):
    take_back(node, until=timezone.now() + timedelta(hours=3))
    with time_machine.travel(timezone.now() + timedelta(hours=3, seconds=1)):
        site.run("two")
        assert list_pauses(timezone.now()) == [] and site.job.status == "Running"


def test_pause_of_another_machine_evicts_no_guest_on_this_one(node, site):
    site.run("two")
    second = Node.objects.create(name="second", peer_id="second", identity=factories.make_owner("second"))
    pause_lending(node.identity, timezone.now(), node=second, evicts=True)
    sweep(node)
    assert not site.row("two").stopping and not load_lending_status(node.identity).paused


def test_evicted_workspace_is_listed_with_its_disk_and_continues(node, other):
    workspace = factories.make_allocation("service", executor="docker")
    workspace["execution"] = {"type": "docker", "image": "lab", "keep_container": True}
    guest = FakeOrchestrator(other, node, factories.make_ensemble({"lab": workspace}))
    guest.run("lab")
    Volume.objects.create(
        node=node, owner=other, name="home", used_bytes=GIB, last_allocation=guest.row("lab").pk
    )
    take_back(node)
    confirm_stop(guest, "lab")
    assert [work.disk_bytes for work in load_lending_status(other).sleeping] == [GIB]

    resume_lending(node.identity, timezone.now())
    guest.start("lab")
    assert (guest.row("lab").attempt, guest.row("lab").status, guest.row("lab").interruption) == (
        2,
        "pending",
        None,
    )


def test_owners_program_evicts_only_from_its_card_and_only_after_30_seconds(node, other, gpu_guests):
    watch, start, card = OwnerWatch(node), timezone.now(), gpu_guests[0].row("main").resources.gpus[0]
    for second, used in ((0, [card]), (20, []), (30, [card]), (50, [card])):
        watch.review(used, start + timedelta(seconds=second))
    assert list_evicted(node, gpu_guests) == [False, False]

    watch.review([card], start + timedelta(seconds=60))
    assert list_evicted(node, gpu_guests) == [True, False]
    watch.review([card], start + timedelta(seconds=70))
    assert LendingPause.objects.get().until == start + timedelta(minutes=15, seconds=70)

    confirm_stop(gpu_guests[0], "main")
    gpu_guests[0].bid(2, "main")
    assert [reason["check"] for reason in Bid.objects.latest("pk").reasons] == ["lending"]
    without_gpu = FakeOrchestrator(
        other, node, factories.make_ensemble({"main": factories.make_allocation()}), key="c" * 64
    )
    without_gpu.run("main")
    assert without_gpu.job.status == "Running"


@pytest.mark.parametrize(
    ("pid", "process", "is_use"),
    [
        pytest.param(1, GpuProcess(GIB, 4), False, id="desktop"),
        pytest.param(1, GpuProcess(GIB, 40), True, id="game beside a training"),
        pytest.param(1, GpuProcess(8 * GIB, 0), True, id="loaded model"),
        pytest.param(2**30, GpuProcess(8 * GIB, 90), False, id="id of another namespace"),
    ],
)
def test_only_real_gpu_use_by_other_programs_counts(pid, process, is_use):
    look = GpuSnapshot(
        [GpuUse(CARDS[0])], {CARDS[0].uuid: {os.getpid(): GpuProcess(9 * GIB, 60), pid: process}}
    )
    assert bool(look.find_cards_used_by_others({os.getpid()})) == is_use


def test_own_work_evicts_the_newest_guest_and_queues_automatically(node, gpu_guests):
    own = factories.submit_ensemble(node, factories.make_owner(), build_gpu_task())
    assert deployment_advance(own.pk) == "Preparing"
    assert list_evicted(node, gpu_guests) == [False, True]
    confirm_stop(gpu_guests[1], "main")
    assert deployment_advance(own.pk) == "Provisioning"


@pytest.mark.parametrize(("cards", "preferences"), [(3, {"interruptible": True}), (1, {})])
def test_own_work_evicts_no_guest_if_that_cannot_help_or_is_not_enabled(node, gpu_guests, cards, preferences):
    Node.objects.update(preferences=preferences)
    assert (
        deployment_advance(factories.submit_ensemble(node, factories.make_owner(), build_gpu_task(cards)).pk)
        == "Failed"
    )
    assert list_evicted(node, gpu_guests) == [False, False]


@pytest.mark.parametrize(
    ("until", "hours"), [(time(23), 3), (time(8), 11)], ids=["today", "after summer time began"]
)
def test_until_option_means_the_next_occurrence_of_that_time(until, hours):
    assert (
        count_seconds_until(until, datetime(2027, 3, 27, 20, tzinfo=ZoneInfo("Europe/Berlin")))
        == hours * 3600
    )
