"""The form for a job does what `run` does, and every form begins with a size that fits."""

from __future__ import annotations

import base64
import gzip
import json
from dataclasses import replace
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.models import Deployment
from deployments.pages.form import folder_selection, rules
from deployments.pages.form.draft import start_draft
from deployments.spec.ensemble.parse import parse_ensemble
from dmsweb.client.single_task import DISK, SingleTask, render_ensemble
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.web.deployment_form import NEW, get_main_allocation, make_form_data

pytestmark = pytest.mark.slow


@pytest.fixture
def bob(people: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    Node.objects.update(executors={"docker": {"available": True}})
    return people.client("bob")


def query_selection(client: Any, names: list[object], ignore_files: dict[str, bytes], **more: object) -> Any:
    contents = dict.fromkeys([".dmsignore", ".dockerignore", ".git/info/exclude"]) | {
        name: base64.b64encode(content).decode() for name, content in ignore_files.items()
    }
    query = {"is_upload": True, "listings": {"": names}, "ignore_files": contents, **more}
    body = gzip.compress(json.dumps(query).encode())
    return client.post(f"{NEW}selection/", body, content_type="application/octet-stream")


def test_job_with_a_gpu_is_the_training_of_the_readme(people: Any) -> None:
    draft = start_draft(people.identity("bob"), "job").with_field_values({"command": "python train.py"})
    from_form = draft.with_size(rules.get_gpu_size(draft.template)).source()
    task = SingleTask(
        executor="docker",
        image=draft.values["image"],
        command=["python", "train.py"],
        cpu=None,
        ram=None,
        disk=DISK,
        uses_free_disk=True,
        gpus="1",
        results=["out"],
    )
    from_run = render_ensemble(task)
    form_job, run_job = (parse_ensemble(text).require_ensemble() for text in (from_form, from_run))
    assert form_job.allocations == run_job.allocations


def test_job_is_named_after_its_command_and_can_be_deployed_again(bob: Any) -> None:
    bob.post(NEW, make_form_data("job", command="python  train.py") | {"size": "tiny"})
    job = Deployment.objects.get()
    assert (job.name, list(get_main_allocation(job).results)) == ("python train.py", ["out"])
    again = bob.get(f"{NEW}?again={job.pk}").context["asked"]
    assert (again.mode, again.template.name, again.size) == ("form", "job", "tiny")


@pytest.mark.parametrize("template", ["job", "pytorch"])
def test_folder_command_results_and_gpu_come_before_the_machines(bob: Any, template: str) -> None:
    page = bob.get(NEW, {"template": template}).text
    ids = ["folder-input", "field-command", "field-results", "size-gpu", "places"]
    assert sorted(ids, key=lambda name: page.index(f'id="{name}"')) == ids


@pytest.mark.parametrize(
    ("template", "free_cores", "expected"),
    [
        ("container", 1, ("small", "1", "2")),
        ("container", 0.9, ("tiny", "0.5", "0.25")),
        ("container", 0.4, ("own", "0.25", "0.25")),
        ("container", 0.1, ("small", "1", "2")),
        ("job", 0.9, ("tiny", "0.5", "0.25")),
        ("job", 0.4, ("own", "0.25", "0.25")),
        ("workspace", 0.9, ("own", "0.5", "2")),
    ],
)
def test_form_preselects_a_size_that_fits_if_there_is_one(
    bob: Any, template: str, free_cores: float, expected: tuple[str, str, str]
) -> None:
    Onboarding.objects.update(cpu_centicores=round(free_cores * 100))
    draft = bob.get(NEW, {"template": template}).context["asked"]
    assert (draft.size, draft.values["cores"], draft.values["ram"]) == expected


def test_browser_is_asked_only_for_what_decides_the_selection(bob: Any) -> None:
    names: list[object] = [".gitignore", ".venv/", "data/", "site.key"]
    assert query_selection(bob, names, {}).json()["to_read"] == [".gitignore"]
    answer = query_selection(bob, names, {".gitignore": b"data"}).json()
    assert (answer["to_list"], answer["to_check"], answer["omissions"]) == ([], ["site.key"], [])
    answer = query_selection(bob, names, {".gitignore": b"data"}, has_credentials={"site.key": True}).json()
    omissions = {omission["path"]: omission["is_withheld"] for omission in answer["omissions"]}
    assert omissions == {".venv": False, "data": False, "site.key": True}


@pytest.mark.parametrize(
    ("names", "dmsignore", "detail"), [(["a"], b"a\n[b", ".dmsignore, line 2"), ([1], b"", "is invalid")]
)
def test_invalid_selection_query_is_refused_with_its_reason(
    bob: Any, names: list[object], dmsignore: bytes, detail: str
) -> None:
    response = query_selection(bob, names, {".dmsignore": dmsignore})
    assert response.status_code == 400 and detail in response.json()["detail"]


def test_gitignore_that_takes_too_long_is_refused(bob: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folder_selection, "NUMBERS", replace(NUMBERS, folder_check_s=1.0))
    response = query_selection(bob, [".gitignore", "a" * 200], {".gitignore": b"*a" * 20 + b"b"})
    assert response.status_code == 400 and "take too long" in response.json()["detail"]
