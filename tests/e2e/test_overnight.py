"""A real PyTorch training on a friend's PC, through a night. It computes on the CPU, and holds a simulated card."""

import json
import os
import shutil
import time
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import docker
import psutil
import pytest

from capabilities.config.numbers import NUMBERS
from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.apps.science import PYTORCH
from tests.support.gpus.machines import GAME, RTX_3070_WITH_SCREEN, Machine
from tests.support.gpus.simulation import Simulation
from tests.support.live.gpu_lending import IMAGE, compare_statements, find_deployment, lend_machine
from tests.support.require import require
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(1500)
SMALL = ("--yes", "--cpu", "0.1")
COUNT_STARTS = "mkdir -p /out; echo start >> /out/starts; trap 'exit 143' TERM; sleep 9999 & wait"


@pytest.fixture(scope="module")
def simulation(tmp_path_factory):
    require("docker")
    machine = Simulation(tmp_path_factory.mktemp("gpus"), Machine((RTX_3070_WITH_SCREEN,)))
    machine.write_library_cache()
    return machine


@pytest.fixture(scope="module")
def sites(simulation):
    with lend_machine(simulation.environment | {"DMS_GPU_RECLAIM_QUIET_S": "30"}) as (lender, borrower):
        lender.cli("machines", "onboard", "--interruptible")
        yield lender, borrower
        for deployment in borrower.read("/deployments/")["items"]:
            borrower.cli("delete", deployment["id"], "--stop", check=False)


@pytest.fixture(scope="module")
def windows(sites):
    with (
        run_chromium() as browser,
        open_window(browser, sites[0]) as owner,
        open_window(browser, sites[1]) as guest,
    ):
        log_in(owner)
        log_in(guest)
        yield owner, guest


def read_page(window, path):
    text = window.open(path).inner_text("main")
    window.page.goto("about:blank")  # nobody gets a notice of what they watch
    return text


def wait_until(condition, what):
    return wait_for(condition, what=what, timeout_s=180, every_s=2)


def wait_for_reason(site, name, text):
    wait_until(lambda: text in find_deployment(site, name)["reason"], f"the reason {text!r}")


def wait_for_starts(site, name, count, path="/out/starts"):
    def count_starts():
        deployment = find_deployment(site, name)
        assert deployment["status"] != "Failed", deployment["reason"]
        runs = (deployment["status"], deployment["reason"]) == ("Running", "")
        return runs and len(site.cli("exec", name, "--", "cat", path, check=False).stdout.split())

    wait_until(lambda: count_starts() == count, f"start {count} of {name}")


def list_notices(site):
    return json.dumps(site.ask("/dms/notice/list"))


@contextmanager
def freeze(site):
    """Let the processes and the workloads of a site stand still, as in a suspend."""
    supervisor = psutil.Process(site.document["pid"])
    processes = [supervisor, *supervisor.children(recursive=True)]
    with closing(docker.from_env()) as engine:
        containers = engine.containers.list(
            filters={"label": f"dms.node={site.document['did']}"}, sparse=True
        )
        try:
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.suspend()
            for container in containers:
                container.pause()
            yield
        finally:
            for container in containers:
                container.unpause()
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.resume()


def switch_own_site_off(lender, borrower, owner):
    port = str(borrower.document["port"])
    assert "for up to 7 d: training" in borrower.cli("site", "down").stdout
    lease_over = time.monotonic() + NUMBERS.part_lost_s
    wait_until(lambda: time.monotonic() > lease_over, "the time in which leased work would end")
    assert "1 guest is on this machine" in read_page(owner, "/")
    assert find_deployment(lender, "training")["status"] == "Running"
    borrower.up("--port", port)


def suspend_lender(lender, borrower, guest):
    with freeze(lender):
        began = time.monotonic()
        wait_for_reason(borrower, "training", "unreachable since")
        assert "unreachable since" in borrower.cli("exec", "training", "--", "true", check=False).stderr
        assert "Not answering" in borrower.cli("ps").stdout and "unreachable since" in read_page(guest, "/")
        wait_until(lambda: "still be running: training" in list_notices(borrower), "the notice")
        wait_until(
            lambda: time.monotonic() - began > NUMBERS.node_suspended_s, "a gap that counts as a suspend"
        )
    wait_until(lambda: "is back" in list_notices(borrower), "the notice of the return")


def finish_training(site, name, folder):
    site.cli("exec", name, "--", "sh", "-c", ": > /tmp/finish")
    wait_until(lambda: find_deployment(site, name)["outcome"] == "completed", "its end")
    copy = ("cp", f"{name}:/work/out", str(folder / name))
    wait_until(lambda: not site.cli(*copy, check=False).returncode, "its results")
    return folder / name


def test_training_ends_with_the_weights_of_an_undisturbed_run(sites, windows, simulation, tmp_path):
    (lender, borrower), (owner, guest) = sites, windows
    (project := tmp_path / "project").mkdir()
    shutil.copy(Path(__file__).with_name("training.py"), project)
    run = ("run", "--yes", "-d", "--cpu", "1", "--gpu", "1", "--upload", str(project), "--results", "out")
    training, starts = (PYTORCH.build(), "python3", "training.py"), "/work/out/starts"
    lender.cli("machines", "allow", "images", training[0])
    borrower.cli(*run, "--name", "undisturbed", *training)
    wait_for_starts(borrower, "undisturbed", 1, starts)
    undisturbed = (finish_training(borrower, "undisturbed", tmp_path) / "weights").read_text()
    # The list shows the lender's last answer, which may be from when the training filled its machine.
    wait_until(lambda: "interruptible" in borrower.cli("machines").stdout, "the offer of the free machine")

    borrower.cli(*run, "--name", "training", "--stop-timeout", "30", *training)
    wait_for_starts(borrower, "training", 1, starts)
    switch_own_site_off(lender, borrower, owner)
    wait_for_starts(borrower, "training", 1, starts)
    suspend_lender(lender, borrower, guest)
    wait_for_starts(borrower, "training", 1, starts)

    owner.open("/").get_by_role("button", name="Take my machine back").click()
    wait_for_reason(borrower, "training", "has taken it back")
    assert "has taken it back" in read_page(guest, "/") and "took the machine back" in read_page(
        owner, "/lending/"
    )
    assert lender.ask("/dms/node/hardware/usage")["GPUs"][0]["Status"] == "free"
    owner.open("/").get_by_role("button", name="Resume lending").click()
    wait_for_starts(borrower, "training", 2, starts)

    simulation.change_card(0, processes=(replace(GAME, pid=os.getpid()),))
    wait_for_reason(borrower, "training", "uses its GPU")
    assert "uses its GPU" in read_page(guest, "/") and "guests stay off it" in read_page(owner, "/")
    simulation.change_card(0, processes=RTX_3070_WITH_SCREEN.processes)
    wait_for_starts(borrower, "training", 3, starts)

    results = finish_training(borrower, "training", tmp_path)
    first, second, third = map(int, (results / "starts").read_text().split())
    assert 0 == first < second < third and (results / "weights").read_text() == undisturbed
    compare_statements(lender, borrower)


def test_task_continues_elsewhere_with_its_volume_and_a_workspace_waits(sites, windows):
    lender, borrower = sites
    lender.cli("preferences", "--set", "guest_grace=5")
    stubborn = "mkdir -p /out; echo start | tee -a /out/starts /data/starts; trap '' TERM; sleep 9999"
    options = ("--volume", "data:/data", "--results", "/out", "--stop-timeout", "10m")
    borrower.cli("run", *SMALL, "-d", "--name", "task", *options, IMAGE, "sh", "-c", stubborn)
    borrower.cli("run", *SMALL, "--name", "lab", "--sleep-after", "1h", IMAGE, "sh", "-c", COUNT_STARTS)
    for name in ("task", "lab"):
        wait_for_starts(borrower, name, 1)
    borrower.cli("machines", "onboard")

    lender.cli("lending", "pause", "--now", "--for", "3h")
    wait_for_starts(borrower, "task", 2)
    wait_for_starts(borrower, "task", 2, "/data/starts")
    borrower.cli("stop", "task", "--grace", "0")
    wait_for_reason(borrower, "lab", "has taken it back until")
    assert "Paused" in lender.cli("lending").stdout
    assert "Paused and sleeping guests" in read_page(windows[0], "/lending/")
    lender.cli("lending", "resume")
    wait_for_starts(borrower, "lab", 2)
    borrower.cli("delete", "lab", "--stop")
