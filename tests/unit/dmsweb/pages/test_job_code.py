"""The code of jobs: what counts as code, how long it stays, how two differ, and whose files make a job's curves."""

import io
import json
import os
import shlex
import tarfile
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from asgiref.sync import async_to_sync

from capabilities.config.numbers import NUMBERS
from deployments.code.rules import retention
from deployments.comparisons import services
from deployments.comparisons.rules import OLDER_CODE, OUTDATED_TASK, UNKNOWN_CODE
from deployments.ensemble.workload.python import PythonEnvironment
from deployments.formats.archives import open_chunk_stream
from deployments.models import Allocation, AllocationAttempt, Deployment, ResultsVersion
from deployments.results.job_results import JobResults
from deployments.results.listing import PathInfo
from deployments.results.reader import JobFolderReader
from deployments.results.rules.descriptions import AttemptResults
from deployments.results.versions import record_results
from deployments.rules.pins import dump_pins, load_pins
from deployments.scripts.pins import Pins
from deployments.scripts.versions_file import VERSIONS_FILE, format_versions_file
from deployments.uploads.services import get_upload_store
from dmsweb.backup.rows import collect_uploaded_files
from dmsweb.client.job_code import format_code_difference
from node.workers.rules import HOST_VARIABLE
from tests.support.archives import TIME, make_archive
from tests.support.deployments.arrays import ask
from tests.support.deployments.uploaded_jobs import UPLOADED_S, Lab
from tests.support.folders import write_files
from tests.support.results import build_version, read_files, store_results
from tests.support.web.arrays import create_array, executors_and_no_probe
from workers.browse.local_process import FileProcess, build_program_argument
from workers.results.builder import ResultsBuilder, import_archive
from workers.results.restoring import build_change_filter
from workers.results.store import ResultsStore, open_version
from workers.uploads import cleanup

__all__ = ["executors_and_no_probe"]

pytestmark = pytest.mark.ci
PROJECT = {"train.py": "rate = 1\n", "conf/model.yaml": "depth: 2\n", "notes.txt": "first"}
FIXED = PROJECT | {"train.py": "rate = 2\n"}
PINS = Pins("inputs", "3.12.8", {"numpy": "2.2.1", "torch": "2.9.1+cpu", "own": "1", "nvidia-cublas": "12"})
LOG_0, LOG_1, LOG_2 = (f"logs/version_{number}/metrics.csv" for number in range(3))


@pytest.fixture
def lab(people, tmp_path):
    return Lab(people, tmp_path)


def format_losses(*values, first=0):
    return "step,val_loss\n" + "".join(f"{step},{value}\n" for step, value in enumerate(values, first))


def store_changes(instance, files):
    store_results(instance, "/work", "0/", *(f"0/{name}={text}" for name, text in files.items()))


def read_stream(response):
    async def collect():
        return b"".join([chunk async for chunk in response.streaming_content])

    assert response.status_code == 200, response.content
    return async_to_sync(collect)() if response.is_async else b"".join(response.streaming_content)


def fetch_files(lab, key):
    content = read_stream(lab.people.client("bob").get("/api/v1/code/archive/", {"run": key}))
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        files = filter(tarfile.TarInfo.isfile, archive)
        return {file.name.removeprefix("code/"): archive.extractfile(file).read().decode() for file in files}


def expire_uploads(monkeypatch):
    monkeypatch.setattr(cleanup, "NUMBERS", replace(NUMBERS, files_kept_s=-1.0))
    monkeypatch.setattr(cleanup, "_due", 0.0)
    cleanup.clean_file_stores_if_due()


def test_code_of_each_version_outlasts_its_upload_until_the_job_is_deleted(lab, monkeypatch, settings):
    monkeypatch.setattr(retention, "OTHER_FILES_MAX_BYTES", 100)
    first = lab.run(PROJECT | {"model.pt": "w" * 200_000}, image="failing")
    key = lab.run(FIXED, continues=first).deployment_id
    store, (upload,) = get_upload_store(first.owner), first.workload.bundles
    assert any(upload in name for name in collect_uploaded_files(settings.DMS_HOME.root))

    expire_uploads(monkeypatch)
    assert ResultsStore(store.root).clear_uploads()
    assert not store.has_bundle(upload) and store.size < 100_000
    assert (fetch_files(lab, f"{key}@1"), fetch_files(lab, key)) == (PROJECT, FIXED)
    assert "model.pt" in lab.get("code", run=f"{key}@1")["notes"][0]
    assert any(upload in name for name in collect_uploaded_files(settings.DMS_HOME.root))

    Deployment.objects.update(delete_wanted=True)
    expire_uploads(monkeypatch)
    assert store.size == 0


def test_worker_node_lets_its_copy_of_the_code_expire(lab, monkeypatch):
    store = get_upload_store(lab.run(PROJECT).owner)
    monkeypatch.setenv(HOST_VARIABLE, "host")
    expire_uploads(monkeypatch)
    assert store.size == 0


def test_fetched_code_brings_its_versions_to_the_next_job(lab):
    pyproject = '[tool.uv.sources]\nOwn = { index = "private" }\n'
    job = lab.run(PROJECT | {"pyproject.toml": pyproject})
    Allocation.objects.update(pins=dump_pins(PINS))
    files = fetch_files(lab, job.deployment_id)
    page = lab.people.client("bob").get(f"/deployments/{job.deployment_id}/")
    assert f"/api/v1/code/archive/?run={job.deployment_id}" in page.text

    for_uv = [line for line in files[VERSIONS_FILE].splitlines() if not line.startswith("#")]
    assert for_uv == ["numpy==2.2.1", "torch==2.9.1"]
    versions = {"numpy": "2.2.1", "torch": "2.9.1", "own": "1"}
    assert load_pins(lab.run(files).pins) == replace(PINS, versions=versions)
    assert lab.run(files | {VERSIONS_FILE: "numpy==1"}).pins is None


def test_spaces_in_a_dependency_file_cost_no_quadratic_time():
    began_s = time.process_time()
    format_versions_file(PINS, "own =" + " " * 100_000)
    assert time.process_time() - began_s < 1


def test_commands_repeat_the_options_of_the_job(lab):
    job = lab.run(
        PROJECT | {"conf/data.yaml": "root: /home/bob/lab/data"},
        command=["python", "../train.py", "out=/work/runs/", "/workshop"],
        workdir="/work/conf",
        environment=["RATE=0.1", "DMS_LOCAL_PATH=/home/bob/lab:/unnamed"],
        python=PythonEnvironment(project="/work", dependencies="requirements.txt", additions=("rich",)),
    )
    Allocation.objects.update(pins=dump_pins(PINS))
    document = lab.get("code", run=job.deployment_id)
    command = "--with rich ../train.py out=./../runs/ /workshop"
    assert document["workdir"] == "conf"
    assert shlex.join(document["dms_words"]) == (
        f"run --upload .. --include .. --env RATE=0.1 --env DMS_LOCAL_PATH=/home/bob/lab --python 3.12 {command}"
    )
    assert shlex.join(document["uv_words"]) == (
        f"env RATE=0.1 uv run --python 3.12 --no-project --with-requirements ../{VERSIONS_FILE} "
        f"--with-requirements ../requirements.txt {command}"
    )


@pytest.mark.parametrize(
    ("entrypoint", "last_word"), [(["python", "train.py"], "train.py"), ([], "--project")]
)
def test_script_without_cmd_has_a_command_to_repeat_it(lab, entrypoint, last_word):
    job = lab.run(PROJECT, entrypoint=entrypoint, command=[])
    assert lab.get("code", run=job.deployment_id)["dms_words"][-1] == last_word


def test_variable_for_piped_input_is_neither_repeated_nor_compared(lab):
    keys = [lab.run(PROJECT, stdin=stdin).deployment_id for stdin in (True, False)]
    assert "--env" not in lab.get("code", run=keys[0])["dms_words"]
    assert lab.get("comparison", run=keys)["parameters"] == []


def test_code_needs_the_right_to_read_files_and_an_earlier_version_that_to_change_them(lab):
    key = lab.run(FIXED, continues=lab.run(PROJECT, image="failing")).deployment_id
    charlie = lab.people.client("charlie")

    def request_all(run):
        queries = {"code": run, "code/archive": run, "code/difference": [run, key]}
        urls = {f"/api/v1/{path}/": query for path, query in queries.items()}
        urls["/deployments/compare/code/"] = [key, run]
        return {charlie.get(url, {"run": query}).status_code for url, query in urls.items()}

    assert request_all(key) == {404}
    for level, expected in (("see", (403, 403)), ("use", (200, 403)), ("manage", (200, 200))):
        ask(lab.people.identity("bob"), "share", ID=key, With="charlie", Level=level)
        assert (*request_all(key), *request_all(f"{key}@1")) == expected
        assert bool(lab.get("comparison", "charlie", run=key)["runs"][0]["code"]) == (level != "see")
    assert request_all(f"{key}@3") == {404}


def test_only_the_persons_code_and_settings_give_a_run_another_mark(lab):
    by_tools = [
        "lightning_logs/version_0/hparams.yaml",
        "outputs/1/.hydra/config.yaml",
        "results.json",
        "a.pt",
    ]
    brought = ["saved/train.py", "saved/config.json", "conf/best.yaml"]
    same = [
        lab.run(PROJECT),
        lab.run(PROJECT | {"notes.txt": "other"} | dict.fromkeys(by_tools, "x"), at_s=TIME),
        lab.run(PROJECT | dict.fromkeys(brought, "x"), earlier=brought),
    ]
    assert lab.get("comparison", run="train")["notes"] == []
    changes = ["train.py", "conf/model.yaml", "params.json", "loggers/wandb/hook.py", "conf/prompt.txt"]
    changed = [lab.run(PROJECT | {name: "other"}) for name in changes]
    marks = {run["id"]: run["code"] for run in lab.get("comparison", run="train")["runs"]}
    assert len({marks[job.deployment_id] for job in same}) == 1
    assert len({marks[job.deployment_id] for job in (same[0], *changed)}) == 1 + len(changed)


def test_best_run_with_older_code_says_so_and_leads_to_the_difference(lab):
    old, new = lab.run(PROJECT, name="old"), lab.run(FIXED | {"notes.txt": "", "a.pt": ""}, earlier=["a.pt"])
    store_changes(old, {"metrics.csv": format_losses(0.1)})
    Allocation.objects.update(pins=dump_pins(PINS))
    Allocation.objects.filter(pk=new.pk).update(pins=dump_pins(replace(PINS, python="3.12.9")))
    keys = [old.deployment_id, new.deployment_id]

    comparison = lab.get("comparison", run=keys)
    assert [run["has_older_code"] for run in comparison["runs"]] == [True, False]
    assert comparison["notes"] == [f"old: {OLDER_CODE}"]
    lines = format_code_difference(lab.get("code/difference", run=keys)).splitlines()
    assert lines[:5] == ["--- a/train.py", "+++ b/train.py", "@@ -1,1 +1,1 @@", "-rate = 1", "+rate = 2"]
    assert lines[5] == "changed: notes.txt" and "+Python 3.12.9" in lines and "added: a.pt" not in lines

    bob, address = lab.people.client("bob"), f"/deployments/compare/code/?run={keys[0]}&run={keys[1]}"
    assert bob.get("/deployments/compare/", {"run": keys}).text.count(address.replace("&", "&amp;")) == 2
    assert "rate = <mark>2</mark>" in bob.get(address).text


def test_continued_job_and_unknown_code_are_named(lab):
    key = lab.run(FIXED, continues=lab.run(PROJECT, image="failing")).deployment_id
    assert f"--diff {key[:8]}@1 {key[:8]}" in lab.get("comparison", run=key)["notes"][0]
    lost = lab.run(PROJECT | {"more.py": ""}, name="lost")
    get_upload_store(lost.owner).discard_bundles(lost.workload.bundles, float("inf"))
    assert f"lost: {UNKNOWN_CODE}" in lab.get("comparison", run=[key, "lost"])["notes"]


def test_no_run_is_best_before_all_have_their_marks(lab, monkeypatch):
    monkeypatch.setattr(services, "READING_S", -1)
    for files in (PROJECT, FIXED):
        store_changes(lab.run(files), {"metrics.csv": format_losses(1)})
    assert [bool(lab.get("comparison", run="train")["best"]) for _ in range(2)] == [False, True]


def test_finished_task_is_marked_as_soon_as_its_sweep_has_other_code(lab):
    batch = create_array(lab.people, "0-1", Ensemble=lab.render(PROJECT))
    batch.end(0)
    batch.end(1, 1)
    batch.feed()
    ask(batch.owner, "array/new", Ensemble=lab.render(FIXED), Indices="0-1", Continues=batch.key)
    comparison = lab.get("comparison", run=batch.key)
    assert comparison["notes"][0].startswith("sweep#0") and comparison["notes"][0].endswith(OUTDATED_TASK)
    assert comparison["runs"][0]["has_older_code"]


def test_folder_of_an_ended_job_is_its_upload_with_its_changes(lab):
    job, bob = lab.run(PROJECT), lab.people.client("bob")
    store_changes(job, {"notes.txt": "changed", "conf/new": "new"})

    def list_paths(**query):
        response = bob.get(f"/api/v1/allocations/{job.pk}/results/manifest/", {"path": "/work", **query})
        entries = map(json.loads, read_stream(response).splitlines()[1:])
        return {entry["path"]: entry["size"] for entry in entries if entry["type"] == "file"}

    assert list_paths() == {"notes.txt": 7, "conf/new": 3}
    assert list_paths(uploaded="true") == list_paths() | {"train.py": 9, "conf/model.yaml": 9}
    browser = JobResults(job, job.owner, source="rest").browser
    assert b"".join(browser.start_operation("read", "/work/train.py", 0, 0)[1]) == b"rate = 1\n"
    everything = b"".join(browser.start_operation("pack", "/work")[1])
    assert b"changed" in everything and b"train.py" not in everything

    # The job may have changed any of the files that its results lack.
    store_results(job, "/work", "0/", left_out=["the results are too large"])
    assert list_paths(uploaded="true") == {}


def download_results(lab, job):
    content = read_stream(lab.people.client("bob").get(f"/deployments/{job.deployment_id}/results/download/"))
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        return [
            (entry.name, archive.extractfile(entry).read().decode()) for entry in archive if entry.isfile()
        ]


@pytest.mark.django_db(transaction=True, databases="__all__")  # another thread reads the archive
def test_download_has_the_changes_in_the_folder_beside_the_named_results(lab):
    job = lab.run(PROJECT, results=["out"])
    paths, archive = job.parsed_spec.results, make_archive("0/model=weights", "1/logs/loss=1").read()
    digest, size = build_version(ResultsStore.for_job(job), paths, archive)
    record_results(job, AttemptResults(size, ("/work/out", "/work"), paths=paths), digest)
    assert download_results(lab, job) == [("work/logs/loss", "1"), ("out/model", "weights")]


@pytest.mark.django_db(transaction=True, databases="__all__")  # another thread reads the archive
def test_download_from_a_running_job_has_no_upload_and_names_what_it_lacks(lab, tmp_path, monkeypatch):
    job = lab.start(PROJECT, results=["out", "best"])
    files = {"out/model": "weights", "logs/loss": "1", ".venv/lib/a.py": "", "run/config": "{}"}
    work = write_files(tmp_path / "container/work", PROJECT | files)
    (work / "best").symlink_to("run")
    for name in PROJECT:
        os.utime(work / name, (UPLOADED_S, UPLOADED_S))
    executor = SimpleNamespace(
        open_terminal=lambda _, command: FileProcess(build_program_argument(command, root=str(work.parent)))
    )
    monkeypatch.setattr("workers.exec.terminals.require_local_execution", lambda _: (executor, "1"))
    monkeypatch.setitem(NUMBERS.__dict__, "results_settle_s", 0.01)
    with (work / "out/half").open("wb", buffering=0) as half:
        half.write(b"\0")
        downloaded = dict(download_results(lab, job))
        response = lab.people.client("bob").get(
            f"/api/v1/allocations/{job.pk}/results/newest/content/", {"path": "/work/out/half"}
        )
    assert "work/out/half is still being written" in downloaded.pop("INCOMPLETE.txt")
    assert downloaded == {
        "out/model": "weights",
        "best/config": "{}",
        "work/logs/loss": "1",
        "work/run/config": "{}",
    }
    assert response.status_code == 409


def store_folder(instance, files):
    """Store the results of a job that has left exactly these files, at a later time than its upload has."""
    archive = make_archive("0/", *(f"0/{name}={text}" for name, text in files.items()))
    with ResultsBuilder(ResultsStore.for_job(instance)) as builder:
        builder.keep_only_changes(build_change_filter(instance), [])
        import_archive(builder, open_chunk_stream([archive.read()]), lambda name: name)
        builder.confirm_read_whole()
        digest = builder.finish(["/work"]).digest
    return record_results(instance, AttemptResults(1, ("/work",), paths=("/work",)), digest)


def test_folder_of_an_ended_job_lacks_what_it_has_deleted(lab):
    version = store_folder(lab.run(PROJECT), {"train.py": PROJECT["train.py"]})
    assert read_files(JobFolderReader(open_version(version))) == {"/work/train.py": b"rate = 1\n"}


@pytest.mark.parametrize(("uploaded_s", "curves"), [(UPLOADED_S, {"val_loss": [1]}), (TIME + 0.5, {})])
def test_metrics_that_a_job_writes_again_unchanged_are_its_own(lab, uploaded_s, curves):
    files = PROJECT | {"metrics.csv": format_losses(1)}
    job = lab.run(files, at_s=uploaded_s)
    assert len(read_files(open_version(store_folder(job, files)))) == len(curves)
    assert load_losses(lab, job) == curves


def load_losses(lab, instance):
    curves = lab.get(f"allocations/{instance.pk}/results/metrics")["curves"]
    return {curve["name"]: curve["values"] for curve in curves}


def test_earlier_runs_below_a_path_of_results_are_not_the_jobs(lab):
    given = {LOG_0: format_losses(0.1), "logs/again/metrics.csv": format_losses(0.3)}
    job = lab.run(PROJECT | given, results=["logs"], at_s=TIME)
    entries = [f"0/{name.removeprefix('logs/')}={text}" for name, text in given.items()]
    store_results(job, "/work/logs", "0/", *entries, f"0/version_1/metrics.csv={format_losses(0.5)}")
    assert load_losses(lab, job) == {"val_loss": [0.5]}
    assert [file["name"] for file in lab.get(f"allocations/{job.pk}/results/newest")["files"]] == [LOG_1]

    repeated = lab.run(PROJECT | given, results=["logs"])
    store_results(repeated, "/work/logs", "0/", entries[1])
    assert load_losses(lab, repeated) == {"val_loss": [0.3]}


def test_running_job_lists_only_what_it_has_written(lab, monkeypatch):
    job = lab.start(
        PROJECT | {"metrics.csv": "old", "again.csv": "old"}, results=["metrics.csv", "again.csv"]
    )
    times = {"/work/metrics.csv": UPLOADED_S, "/work/again.csv": TIME}

    def inspect_path(self, path):
        return PathInfo(type="file", size=3, changed=times[path]) if path in times else None

    monkeypatch.setattr(JobResults, "inspect_path", inspect_path)
    assert [file.name for file in JobResults(job, job.owner, source="rest").list_files().files] == [
        "again.csv"
    ]


@pytest.mark.parametrize("has_first_results", [True, False])
def test_continued_job_keeps_the_curves_of_its_first_attempt(lab, has_first_results):
    other, own = {LOG_0: format_losses(0.1)}, {LOG_1: format_losses(0.9, 0.8)}
    first = lab.run(PROJECT | other, image="failing")
    store_changes(first, own)
    if has_first_results:
        second = lab.run(
            FIXED | other | own | {"logs/meanwhile/metrics.csv": format_losses(0.2)}, continues=first
        )
    else:
        ResultsVersion.objects.all().delete()
        started_at = AllocationAttempt.objects.get().started_at.timestamp()
        second = lab.run(FIXED | own, continues=first, at_s=started_at - 0.5)
    store_changes(second, {LOG_2: format_losses(0.7, first=2)})
    assert load_losses(lab, second) == {"val_loss": [0.9, 0.8, 0.7]}


@pytest.mark.parametrize(
    ("given", "appended", "expected"),
    [
        ("step,val_loss\n0,1\n1,2\n", "0,3\n1,4\n", [3, 4]),
        ("val_loss\n1\n2\n", "3\n", [3]),
        ("step,val_loss\n0,1\n1,2\n", "2,3\n", [1, 2, 3]),
        ("step,val_loss\n0,1\n1,2\n", "", [1, 2]),
    ],
    ids=["new run", "without steps", "resumed", "written again"],
)
def test_rows_of_an_earlier_run_count_only_if_the_job_continues_them(lab, given, appended, expected):
    job = lab.run(PROJECT | {"metrics.csv": given})
    store_changes(job, {"metrics.csv": given + appended})
    assert load_losses(lab, job) == {"val_loss": expected}
