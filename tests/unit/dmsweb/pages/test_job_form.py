"""The form for a job does what `run` does, and every form begins with a size that fits."""

import base64
import gzip
import json
import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Allocation, Deployment
from deployments.pages.form import folder_selection, rules
from deployments.pages.form.draft import start_draft
from deployments.pages.form.folder_query import Query, answer_query
from deployments.uploads.services import get_upload_store
from deployments.versions.selectors import find_job_spec
from dmsweb.client.scripts.script_run import ScriptOptions, ScriptRun
from dmsweb.client.selection.upload import select_upload_files
from dmsweb.client.single_task import DISK, SingleTask, render_ensemble
from dmsweb.home import Home
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.folders import list_sent_files, write_files
from tests.support.storage.file_store import upload_folder
from tests.support.web.deployment_form import NEW, get_main_allocation, make_form_data

pytestmark = pytest.mark.ci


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
    pattern = b"/" + b"*a" * 20 + b"b"  # without the slash, fnmatch would match it in linear time
    response = query_selection(bob, [".gitignore", "a" * 200], {".gitignore": pattern})
    assert response.status_code == 400 and "take too long" in response.json()["detail"]


PACKAGES = '[project]\nname = "lab"\ndependencies = ["six"]\nrequires-python = ">=3.13"\n'
WORKSPACE = '[project]\nname = "all"\n[tool.uv.workspace]\nmembers = ["lab"]\n'
PROJECTS = [
    ("eda/plot.ipynb -p rate 1", {"eda/plot.ipynb": '{"metadata": {}}', "requirements.txt": "six"}),
    ("train.py --lr 1", {"train.py": "", ".dockerignore": "a", "a": "", ".env": "A=1"}),
    ("train.py", {"train.py": "", "pyproject.toml": PACKAGES, "uv.lock": "", ".gitignore": "*"}),
    ("python train.py", {"train.py": "# /// script\n# dependencies = []\n# ///\n", "requirements.txt": ""}),
    (
        "lab/go.py",
        {"lab/go.py": "", "lab/pyproject.toml": PACKAGES, "pyproject.toml": WORKSPACE, "uv.lock": ""},
    ),
    (
        "go.py 'in=[data/a]' 'data/b/*.csv'",
        dict.fromkeys(["go.py", "data/a/x", "data/b/y.csv", "data/b/z", "data/base.txt"], "")
        | {
            "requirements.txt": "-r data/base.txt",
            ".python-version": "3.11",
            ".gitignore": "data\n.python-version",
        },
    ),
]


def store_folder(people: Any, folder: Path, files: dict[str, str]) -> str:
    write_files(folder, files)
    store = get_upload_store(people.identity("bob"))
    return store.commit_bundle(upload_folder(store, folder)).digest


def select_as_browser(files: dict[str, str], command: str) -> tuple[set[str], set[str]]:
    """Return the files that travel, and those whose content the site has asked for."""
    query = Query(is_upload=True, is_project=True, command=command)
    while (answer := answer_query(query)).to_list or answer.to_read or answer.to_check:
        query.has_credentials |= {path: "ada:" in files[path] for path in answer.to_check}
        for folder in answer.to_list:
            inside = (path.removeprefix(folder).partition("/") for path in files if path.startswith(folder))
            query.listings[folder] = list({name + slash for name, slash, _ in inside})
        for path in answer.to_read:
            query.ignore_files[path] = (
                base64.b64encode(files[path].encode()).decode() if path in files else None
            )
    omitted = tuple(f"{omission.path}/" for omission in answer.omissions)
    return {path for path in files if not f"{path}/".startswith(omitted)}, query.ignore_files.keys() & files


@pytest.mark.parametrize(("command", "files"), PROJECTS)
def test_script_of_the_form_is_the_job_of_run(bob, people, tmp_path, monkeypatch, command, files):
    write_files(folder := tmp_path / "project", files)
    monkeypatch.chdir(folder)
    script = ScriptRun.find(shlex.split(command), ScriptOptions(), None)
    task = script.complete_task(
        SingleTask(
            executor="docker", image="", command=(), cpu=None, ram=None, disk=DISK, uses_free_disk=True
        )
    )
    options = script.complete_upload_options(task.build_upload_options(()))
    sent, read = select_as_browser(files, command)
    assert sent == list_sent_files(folder, select_upload_files(Home(tmp_path), folder, options))
    assert read <= sent | {".gitignore"}

    digest = store_folder(people, tmp_path / "sent", {path: files[path] for path in sent})
    form = make_form_data("job", command=command, image="", results="") | {"field-folder": digest}
    assert bob.post(NEW, form).status_code == 302
    job, from_run = Deployment.objects.get(), render_ensemble(replace(task, folder=digest))
    assert get_main_allocation(job) == parse_ensemble(from_run).require_ensemble().allocations["main"]
    again = bob.get(f"{NEW}?again={job.pk}").context["asked"]
    assert (again.mode, again.values["image"], again.values["folder"]) == ("form", "", digest)


def test_path_outside_the_folder_is_refused_in_the_form_unless_it_is_a_result(bob, people, tmp_path):
    digest = store_folder(people, tmp_path / "project", {"train.py": ""})
    form = make_form_data("job", command="train.py out=../runs /in/a", image="") | {"field-folder": digest}

    response = bob.post(NEW, form)

    assert response.context["wrong"] == "command" and "../runs lies outside the folder" in response.text
    assert bob.post(NEW, form | {"field-results": "/runs"}).status_code == 302


@pytest.mark.parametrize(
    ("files", "field", "detail"),
    [
        ({"other.py": ""}, "command", "the folder has no train.py"),
        ({"train.py": "", "Pipfile": ""}, "folder", "which uv cannot install"),
        ({"train.py": "", "pyproject.toml": "["}, "folder", "no valid TOML"),
        ({"train.py": "", "requirements.txt": "../lib"}, "folder", "takes packages from ../lib"),
        ({}, "folder", "choose your folder"),
    ],
)
def test_project_that_cannot_run_is_refused_in_the_form(bob, people, tmp_path, files, field, detail):
    digest = store_folder(people, tmp_path / "project", files) if files else ""
    response = bob.post(NEW, make_form_data("job", image="") | {"field-folder": digest})
    assert response.context["wrong"] == field and detail in response.text.lower().replace("toml", "TOML")
    assert not Deployment.objects.exists()


def test_passwords_in_dependency_files_are_not_uploaded() -> None:
    address = "https://ada:made-up@packages.example"
    files = {"train.py": "", "requirements.txt": "six", "uv.toml": f'index-url = "{address}"'}

    assert select_as_browser(files, "train.py") == ({"train.py", "requirements.txt"},) * 2
    with pytest.raises(Refusal, match="has a password"):
        select_as_browser(files | {"requirements.txt": f"-i {address}"}, "train.py")


def test_home_folder_is_no_project(bob: Any) -> None:
    response = query_selection(bob, ["Desktop/", "Downloads/", "train.py"], {}, is_project=True, name="bob")
    assert response.status_code == 400 and "bob is no project" in response.json()["detail"]


def test_failed_job_continues_with_corrected_files_and_its_results(bob, people, tmp_path):
    broken = store_folder(people, tmp_path / "broken", {"train.py": "1/0"})
    bob.post(NEW, make_form_data("job", image="", results="") | {"field-folder": broken})
    job = Deployment.objects.get()
    page, address = f"/deployments/{job.pk}/", f"/deployments/{job.pk}/continue/"
    deployment_advance(job.pk)
    factories.started(first := Allocation.objects.get())
    deployment_advance(job.pk)
    assert "corrected files" not in bob.get(page, follow=True).text
    factories.report_ended(first, "exit_code", 1)
    deployment_advance(job.pk)
    assert "Continue with corrected files" in bob.get(page, follow=True).text

    other = store_folder(people, tmp_path / "other", {"a.py": ""})
    assert "the folder has no train.py" in bob.post(address, {"folder": other}).text
    assert 'id="folder-submit" disabled' in bob.get(address).text
    assert "no folder has arrived" in bob.post(address, {"folder": ""}).text
    assert "does not have this folder" in bob.post(address, {"folder": "not a digest"}).text
    fixed = store_folder(people, tmp_path / "fixed", {"train.py": "", "pyproject.toml": PACKAGES})
    assert bob.post(address, {"folder": fixed, "base": 1}).status_code == 302
    deployment_advance(job.pk)
    workload = find_job_spec(Deployment.objects.get()).workload
    assert (workload.image, workload.python.dependencies) == ("python:3.13", "pyproject.toml")
    assert workload.files[0].bundle == fixed
    second = Allocation.objects.exclude(pk=first.pk).get()
    assert (second.replaces, second.resume, second.results_since) == (first, "on_node", first.results_since)
