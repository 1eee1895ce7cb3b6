"""The form for a job does what `run` does, and every form begins with a size that fits."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile

from deployments.models import Deployment
from deployments.pages.form import rules
from deployments.pages.form.draft import start_draft
from deployments.spec.ensemble import parse_ensemble
from dmsweb.client.single_task import DISK, SingleTask, render_valid_ensemble
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.web.deployment_form import NEW, get_main_allocation, make_form_data

pytestmark = pytest.mark.slow


@pytest.fixture
def bob(people: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    Node.objects.update(executors={"docker": {"available": True}})
    return people.client("bob")


def request_verdicts(client: Any, ignore_file: bytes, paths: Sequence[object]) -> Any:
    upload = SimpleUploadedFile(".dmsignore", ignore_file)
    return client.post(f"{NEW}ignored/", {"ignore_file": upload, "paths": json.dumps(paths)})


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
    from_run = render_valid_ensemble(task)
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


def test_ignore_file_is_matched_with_its_exceptions(bob: Any) -> None:
    ignore_file = ".venv\ndata\n!data/labels.csv\n".encode("utf-16")
    response = request_verdicts(bob, ignore_file, ["train.py", ".venv", "data", "data/labels.csv"])
    assert response.json()["verdicts"] == ["sent", "ignored-with-content", "ignored", "sent"]


@pytest.mark.parametrize(
    ("ignore_file", "paths", "detail"),
    [
        (b"a\n[b", ["a"], ".dmsignore, line 2"),
        (b"a", [1], "a list of texts"),
        (b"a", ["a" * 5000], "at most 4096 bytes"),
    ],
)
def test_invalid_ignore_query_is_refused_with_its_reason(
    bob: Any, ignore_file: bytes, paths: list[object], detail: str
) -> None:
    response = request_verdicts(bob, ignore_file, paths)
    assert response.status_code == 400 and detail in response.json()["detail"]
