"""A lent gaming PC, from the driver to the container. Its cards are simulated, except in the test marked `gpu`."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.gpus.machines import GAMING_PC
from tests.support.gpus.simulation import Simulation
from tests.support.live.earlier_release import run_release
from tests.support.live.gpu_lending import IMAGE, compare_statements, find_deployment, lend_machine
from tests.support.require import ROOT, require
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(600)
LIST_CARDS = "ls /dev | grep -E 'nvidia[0-9]|dxg'"


@pytest.fixture(scope="module")
def simulation(tmp_path_factory):
    require("docker")
    machine = Simulation(tmp_path_factory.mktemp("gpus"), GAMING_PC)
    machine.write_library_cache()
    return machine


@pytest.fixture(scope="module")
def sites(simulation):
    # Each test waits until the cards that the previous one broke are checked again.
    with lend_machine(simulation.environment | {"DMS_GPU_RECHECK_S": "2"}) as both:
        yield both


@pytest.fixture
def lender(sites, simulation):
    """The gaming PC, once both of its cards are free."""
    for index, card in enumerate(GAMING_PC.cards):
        simulation.change_card(index, **vars(card))
    wait_for(lambda: read_statuses(sites[0]) == ["free"] * 2, what="two free cards", timeout_s=120, every_s=1)
    return sites[0]


@pytest.fixture
def borrower(sites, lender):
    return sites[1]


def read_statuses(site):
    return [report["Status"] for report in site.ask("/dms/node/hardware/usage")["GPUs"][:2]]


def run_script(site, script, *options, **how):
    return site.cli("run", "--yes", *options, IMAGE, "sh", "-c", script, **how)


def sleep_and_wake(site):
    """Return the cards of both starts of a workspace, as it has written them into its own files."""
    script = f"{LIST_CARDS} >> /cards; exec sleep 9999"
    run_script(site, script, "--gpu", "1", "--name", "workspace", "--sleep-after", "10s")
    wait_for(
        lambda: find_deployment(site, "workspace")["status"] == "Completed",
        what="sleep",
        timeout_s=240,
        every_s=0.5,
    )
    both = "until [ $(wc -l < /cards) = 2 ]; do sleep 0.1; done; cat /cards"
    cards = site.cli("exec", "workspace", "--", "sh", "-c", both).stdout.split()
    site.cli("delete", "workspace", "--stop")
    return cards


def read_checks(site):
    # `site.cli` forks, and only a new program reads LD_LIBRARY_PATH.
    report = json.loads(run_release(site, ROOT, "doctor", "--gpu", "--json"))
    return {check["name"]: check for check in report["checks"]}


def test_job_sees_only_its_card_and_has_usable_shared_memory(borrower):
    assert "1 of 1 NVIDIA GeForce RTX 4090" in borrower.cli("machines").stdout
    script = f"{LIST_CARDS}; df -m /dev/shm | awk 'NR == 2 {{print $2}}'"
    card, shared_mib = run_script(borrower, script, "--gpu", "24GB").stdout.split()
    assert card == "nvidia1" and int(shared_mib) >= 2048


def test_doctor_tests_each_free_card(lender, simulation):
    simulation.change_card(1, miscalculates=True)
    checks = read_checks(lender)
    assert checks["container"]["ok"] and checks["gpu"]["detail"].startswith("NVIDIA GPU")
    assert checks["gpu_0"]["detail"].endswith("free; a container got it; it computes correctly")
    assert not checks["gpu_1"]["ok"] and "wrong results" in checks["gpu_1"]["detail"]


def lose_first_card(simulation, site, name):
    wait_for(lambda: "nvidia0" in site.cli("logs", name, check=False).stdout, what="the start", every_s=0.5)
    simulation.change_card(0, lost=True)


def test_run_follows_its_task_to_the_other_card_when_the_first_is_lost(lender, borrower, simulation):
    script = f"{LIST_CARDS}; if [ -e /dev/nvidia0 ]; then sleep 9999; fi"
    with ThreadPoolExecutor() as pool:
        run = pool.submit(run_script, borrower, script, "--gpu", "1", "--name", "training")
        lose_first_card(simulation, borrower, "training")
    assert run.result().stdout == "nvidia0\nnvidia1\n"
    assert "is faulty" in json.dumps(lender.ask("/dms/notice/list"))


@pytest.mark.gpu
def test_gpu_job_and_sleep_cycle_work_on_real_hardware():
    require("gpu")
    require("docker")
    with lend_machine({}) as (lender, borrower):
        assert any("it computes correctly" in check["detail"] for check in read_checks(lender).values())
        assert len(run_script(borrower, LIST_CARDS, "--gpu", "1").stdout.split()) == 1
        assert len(sleep_and_wake(borrower)) == 2
        compare_statements(lender, borrower)
