"""From the driver to the grant, on each simulated machine with its default offer."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.bids.rules.request import RequestedEnsemble
from deployments.models import Deployment
from dmsweb.launch.doctor.gpu import check_gpu_toolkit
from node.status.metrics import collect_machine_metrics
from tests.support.deployments import factories
from tests.support.gpus.machines import DESKTOP, GAME, MACHINES, WINDOWS_DESKTOP, Card, Machine, Process
from tests.support.web.gpu_pc import list_cards, make_job

pytestmark = pytest.mark.ci
# The number of free cards in the list, and the cards that `--gpu 1` gets.
DEFAULTS = {
    "gaming PC": (2, [0]),
    "laptop": (1, [0]),
    "office PC": (0, None),
    "two unlike cards": (2, [1]),
    "two vendors": (2, [0]),
    "eight-card server": (8, [0]),
    "MIG": (3, [2]),
    "unified memory": (1, [0]),
    "AMD": (1, [1]),
    "WSL2": (2, [0]),
    "Windows PC": (1, [0]),
    "old driver": (1, [0]),
    "mismatched driver": (0, None),
    "lost card": (1, [1]),
}


def test_refusal_suggests_the_offer_that_fits_a_gpu_with_high_desktop_usage(pc):
    pc.install(MACHINES["Windows PC"])
    pc.onboard()
    pc.change_card(0, processes=(replace(WINDOWS_DESKTOP, used_mib=3_500),))
    assert "machines onboard --gpus 0:4" in pc.plan(make_job(1), "hint")


@pytest.mark.parametrize("name", MACHINES)
def test_default_onboarding_lists_and_places_the_expected_gpus(pc, name):
    free, granted = DEFAULTS[name]
    pc.install(MACHINES[name])
    assert len(pc.onboard()["gpus"]) == free
    assert sum(kind["Free"] for kind in pc.list_kinds()) == free
    assert check_gpu_toolkit().ok == (name not in ("mismatched driver", "lost card"))
    assert bool(pc.plan(make_job(1))) == (granted is None)
    if granted:
        assert list_cards(pc.place(make_job(1))) == granted
        assert sum(kind["Free"] for kind in pc.list_kinds()) == free - 1


@pytest.mark.parametrize(
    ("name", "wanted", "granted"),
    [
        ("gaming PC", "24GB", [1]),
        ("gaming PC", "24GiB", [1]),
        ("gaming PC", [{"vram": "24GB"}], [1]),
        ("gaming PC", [{"vram": "7GiB", "model": "3070"}], [0]),
        ("gaming PC", "RTX4090", [1]),
        ("gaming PC", 2, [0, 1]),
        ("two unlike cards", "48GB", [0]),
        ("two unlike cards", "24GiB", [1]),
        ("two vendors", "amd", [1]),
        ("eight-card server", "A100-80GB:2", [0, 1]),
        ("MIG", "A100", [1]),
        ("MIG", "1g.10gb", [2]),
    ],
)
def test_gpu_request_is_granted_the_matching_cards(pc, name, wanted, granted):
    pc.install(MACHINES[name])
    pc.onboard()
    assert list_cards(pc.place(make_job(wanted))) == granted


@pytest.mark.parametrize(
    ("name", "wanted", "refusal"),
    [
        ("two unlike cards", "L4:2", "2 GPUs (L4) wanted, 1 free; NVIDIA L40S is another GPU"),
        ("laptop", "24GB", "1 GPU (24 GB) wanted, 0 free; NVIDIA GeForce RTX 4060 Laptop GPU offers 8 GiB"),
        ("laptop", "NVIDIA GeForce RTX 4060", "Laptop GPU is another GPU"),
        ("two vendors", 2, "a service has GPUs of one vendor"),
        ("old driver", [{"min_cuda": 12}], "has CUDA 11.4 with driver 470.256.02"),
        ("old driver", [{"min_compute_capability": 7.5}], "has compute capability 6.1"),
        ("AMD", [{"min_cuda": 12}], "has no CUDA"),
    ],
)
def test_refusal_says_what_the_cards_lack(pc, name, wanted, refusal):
    pc.install(MACHINES[name])
    pc.onboard()
    assert refusal in pc.plan(make_job(wanted))


def test_cuda_in_the_tag_of_an_image_is_matched_before_the_pull(pc):
    pc.onboard()
    assert "has CUDA 12.4" in pc.plan(make_job(1, image="pytorch:2.13.0-cuda13.0-runtime"))
    assert not pc.plan(make_job(1, image="pytorch:2.11.0-cuda12.8-runtime"))
    assert not pc.plan(make_job(1, image="vllm:v1-cu130", environment=["NVIDIA_DISABLE_REQUIRE=1"]))


def test_generation_of_the_card_is_matched_before_the_pull(pc):
    cards = (Card("NVIDIA GeForce GTX 1080", 8_192, "6.1"), Card("NVIDIA GeForce RTX 5070", 12_227, "12.0"))
    pc.install(Machine(cards, driver="580.95.05", cuda=13000))
    pc.onboard()
    old_image, new_image = "pytorch:2.2.1-cuda12.1-runtime", "pytorch:2.11.0-cuda13.0-runtime"
    assert "is too new for the image's CUDA" in pc.plan(make_job("5070", image=old_image))
    assert "has compute capability 6.1" in pc.plan(make_job("1080", image=new_image))
    assert "has compute capability 6.1" in pc.plan(make_job("1080", image="pytorch:2.11.0-cuda12.8-runtime"))
    assert not pc.plan(make_job("1080", image="pytorch:2.11.0-cuda12.6-runtime"))
    assert not pc.plan(make_job("5070", image=old_image, environment=["NVIDIA_DISABLE_REQUIRE=1"]))
    assert not pc.plan(make_job("5070", image="nvidia/cuda:12.4.1-base"))
    assert not pc.plan(make_job("5070", image="torch:cuda12"))
    assert list_cards(pc.place(make_job(1, image=new_image))) == [1]


@pytest.mark.parametrize(("wanted", "features"), [("A100:2", set()), ("24GB", {"gpu_minimums"})])
def test_request_lists_its_features(wanted, features):
    ensemble, _ = factories.parse_or_refuse(make_job(wanted))
    assert RequestedEnsemble.from_ensemble(ensemble).nodes[0].features == features


def test_integrated_graphics_in_an_offer_of_0_4_is_used_only_when_named(pc):
    pc.install(MACHINES["laptop"])
    pc.onboard(GPUs="0,1")
    offer = pc.node.onboarding
    known = ("index", "vendor", "model", "uuid", "pci_address", "vram")
    offer.gpus = [{name: gpu[name] for name in known} for gpu in offer.gpus]
    offer.save()
    assert len(pc.list_kinds()) == 1
    assert list_cards(pc.place(make_job("8GB"))) == [0]
    assert pc.plan(make_job(1)) == "1 GPU wanted, 0 free; other work holds 1"
    assert list_cards(pc.place(make_job([{"index": 1}]))) == [1]


@pytest.mark.parametrize("program", [GAME, Process(3, used_mib=21_000)])
def test_card_in_use_by_its_owner_is_never_shown_as_free(pc, program):
    pc.onboard()
    pc.change_card(1, processes=(program,))
    assert pc.plan(make_job(2)) == "2 GPUs wanted, 1 free; its owner uses the other"
    assert bool(pc.plan(make_job([{"model": "4090", "vram": "1GiB"}]))) == (program is GAME)
    assert [(kind["Free"], kind["UsedByOwner"]) for kind in pc.list_kinds()] == [(1, 0), (0, 1)]
    page = pc.people.client("alice").get(f"/nodes/{pc.node.pk}/").text
    assert "Used by its owner" in page and "RTX 4090 · used by its owner" in page
    assert len(pc.invoke("/dms/node/deployment/plan", Ensemble=make_job(1))["totals"]["free"]["gpus"]) == 1
    metrics = {metric.name: metric.samples for metric in collect_machine_metrics(pc.node)}
    assert metrics["dms_gpu_state"][1].labels == {"gpu": "1", "state": "used_by_owner"}
    assert {sample.labels["state"]: sample.value for sample in metrics["dms_gpus"]}["free"] == 1


def test_queued_job_starts_when_the_owner_stops_playing(pc):
    pc.onboard()
    pc.change_card(1, processes=(GAME,))
    job = pc.place(make_job("24GB"), queue=True)
    assert not job.allocations.exists()
    pc.change_card(1, processes=())
    pc.advance(job)
    assert list_cards(job) == [1]


def test_job_that_waits_for_a_faulty_card_does_not_block_the_good_one(pc):
    pc.onboard()
    pc.change_card(1, lost=True)
    pc.place(make_job(2), queue=True)
    assert Deployment.objects.exclude(queued_at=None).update(queued_at=timezone.now() - timedelta(hours=2))
    assert list_cards(pc.place(make_job(1))) == [0]


def test_successor_gets_the_card_that_its_predecessor_keeps_busy(pc):
    pc.onboard(GPUs="0")
    ensemble = make_job(1, "service") | {"metadata": {"name": "llm"}}
    factories.started((first := pc.place(ensemble)).allocations.get())
    pc.advance(first)
    pc.change_card(0, processes=(DESKTOP, Process(7, used_mib=6_000, load=95)))
    assert list_cards(pc.place(ensemble, replace_same=True)) == [0]


def test_idle_card_is_preferred_to_one_that_plays_a_video(pc):
    pc.onboard()
    pc.change_card(0, processes=(replace(DESKTOP, load=35),))
    assert [list_cards(pc.place(make_job(1))) for _ in range(2)] == [[1], [0]]


@pytest.mark.parametrize(("name", "free"), [("lost card", 1), ("mismatched driver", 0)])
def test_card_that_the_driver_no_longer_reports_is_not_free(pc, name, free):
    pc.onboard()
    pc.install(MACHINES[name])
    assert f"2 GPUs wanted, {free} free; a fault has taken out" in pc.plan(make_job(2))
    assert sum(kind["Free"] for kind in pc.list_kinds()) == free
