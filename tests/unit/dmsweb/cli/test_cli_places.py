"""Commands choose a machine by its name, and say in plain words where work runs or why it cannot."""

import json
import os
import re
import sys
from pathlib import Path

import pytest

from deployments.app_templates.library import SITE_TEMPLATES_FOLDER
from deployments.engine.advance import deployment_advance
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Allocation, Deployment
from deployments.rules.failures import build_failure_reason
from dmsweb.cli.common.output import ERASE, Output
from dmsweb.cli.common.session import Session
from dmsweb.cli.common.signing import resolve_destination
from dmsweb.cli.images.local_image import explain_local_image
from dmsweb.cli.run.output import StartProgress
from dmsweb.home import Home
from node.images.models import Image
from node.models import Node
from tests.support.deployments import factories

pytestmark = pytest.mark.ci


@pytest.fixture
def machine(dms) -> Node:
    Node.objects.update(
        name="gpu-pc",
        executors={name: {"available": True, "detail": "", "hint": ""} for name in ("docker", "process")},
        preferences={"container_rights": "tight"},
    )
    container = factories.make_allocation(executor="docker", execution={"type": "docker", "image": "mine"})
    Path("box.json").write_text(
        json.dumps(factories.make_ensemble({"one": container}, metadata={"name": "box"}))
    )
    return Node.objects.get()


@pytest.mark.parametrize(
    "line",
    [
        "deploy -f ensemble.json --on",
        "run -d mine --on",
        "apply -f ensemble.json --on",
        "site template deploy workspace --on",
        "site template deploy workspace --node",
    ],
)
def test_on_option_selects_the_machine_by_name(dms, machine, line):
    assert "this site knows gpu-pc" in dms(f"{line} typo", 125 if line.startswith("run") else 1)
    dms(f"{line} gpu-pc")
    assert machine.peer_id in Deployment.objects.get().source


def test_run_passes_the_size_of_shared_memory_to_the_container(dms, machine):
    dms("run -d --shm-size 100m mine")
    ensemble = parse_ensemble(Deployment.objects.get().source).require_ensemble()
    assert ensemble.allocations["main"].workload.shm_size == 100 << 20


@pytest.mark.parametrize("verb", ["deploy", "apply"])
def test_file_can_be_named_without_an_option(dms, machine, verb):
    assert "the file is already named" in dms(f"{verb} box -f box.json", 2)
    dms(f"{verb} box.json")
    assert Deployment.objects.get().name == "box"


def test_plan_takes_a_file_unless_a_deployment_has_its_name(dms, machine):
    for path in ("box.json", "./box.json", Path("box.json").resolve()):
        assert "NET_RAW" in dms(f"plan {path}")
    dms("deploy box.json")
    next_step = dms("plan box")
    Path("box.json").rename("box")
    assert dms("plan box") == next_step
    assert "NET_RAW" in dms("plan box --name other") and "NET_RAW" not in next_step


def test_empty_machine_name_is_refused(dms):
    assert "the name is empty" in dms("deploy -f ensemble.json --on=", 2)


def test_dropped_capabilities_warning_appears_only_in_plans_and_failures(dms, machine):
    plan = dms("plan -f box.json --on gpu-pc")
    submitted = dms("deploy -f box.json")
    deployment_advance(Deployment.objects.get().pk)
    assert "NET_RAW" in plan and "NET_RAW" not in submitted + dms("show box")
    Allocation.objects.update(status="failed")
    assert "NET_RAW" in dms("show box")
    assert not re.search(r"\bhere\b", plan + dms("show box") + dms("get events"))
    Allocation.objects.update(reason="oom_killed")
    assert "NET_RAW" not in dms("show box")


def test_missing_local_image_suggests_the_on_option_for_the_machine_that_has_it(dms, machine):
    dms("deploy -f box.json")
    Image.objects.create(node=machine, image_id="sha256:1", names=["mine:latest"], label="mine:latest")
    session, failed = Session(), {"name": "one", "node": "lab", "reason": "image_missing", "detail": ""}
    assert "add --on gpu-pc" in explain_local_image(session, session.deployment("box"), [failed])
    assert not explain_local_image(session, session.deployment("box"), [failed | {"node": "gpu-pc"}])


def test_image_that_may_not_be_pulled_gets_the_command_with_which_a_lender_offers_it(dms, machine):
    dms("deploy -f box.json")
    Image.objects.create(node=machine, image_id="sha256:1", names=["mine:latest"], label="mine:latest")
    session, failed = Session(), {"name": "one", "node": "lab", "reason": "image_unauthorized", "detail": ""}
    assert "machines allow images mine" in explain_local_image(session, session.deployment("box"), [failed])
    reason = build_failure_reason(
        subject="one", peer="lab", deployment="d", cause=failed["reason"], detail=""
    )
    assert "machines allow images" in reason["hint"]


def test_progress_never_overwrites_the_output_of_the_command(monkeypatch):
    screen, device = os.openpty()
    allocation = {"node": "gpu-pc", "site_name": "", "status": "pending"}
    with os.fdopen(screen) as reader, os.fdopen(device, "w") as terminal, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", terminal)
        progress = StartProgress(Output())
        progress.show("", allocation | {"progress": "image 40 %"})
        progress.yield_to_output()
        progress.show("", allocation | {"progress": "image 100 %"})
        Output().log("output")
        assert reader.buffer.readline() == b"running on gpu-pc\r\n"
        assert reader.buffer.readline().decode() == f"{ERASE}image 40 %{ERASE}output\r\n"


def test_error_message_is_printed_unchanged(capsys):
    Output().print_problem({"detail": "worker has no here.txt", "status": 404})
    assert capsys.readouterr().err == "dms: worker has no here.txt\n"


def test_destination_and_actor_options_accept_a_machine_name(dms, machine):
    assert resolve_destination(Session(), "gpu-pc").did == machine.identity.did
    assert "no machine or site is called 'typo'" in dms("get events --actor typo", 1)


def test_template_update_names_a_new_default(dms, machine, tmp_path, settings):
    settings.DMS_HOME = Home(tmp_path)
    (folder := tmp_path / SITE_TEMPLATES_FOLDER).mkdir()
    text = "services: {db: {image: mine, environment: ['DATABASE=${DATABASE:-first}']}}"
    (folder / "shop.yaml").write_text(text)
    dms("site template deploy shop")
    (folder / "shop.yaml").write_text(text.replace("first", "second"))
    assert "the template replaces edits or earlier defaults:" in dms("site template deploy shop --update")
    assert "DATABASE=second" in Deployment.objects.get().source
