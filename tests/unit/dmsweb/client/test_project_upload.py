"""The results that have come back are part of a script's project, and doubtful files travel only after a question."""

import os
import sqlite3
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from deployments.ensemble.job_defaults import GETS_PRIVATE_RESULTS
from deployments.formats.selection.local_git_rules import LOCAL_GIT_RULES
from deployments.formats.selection.model import Selection
from dmsweb.cli.common.output import Output
from dmsweb.client.history.database import FILE, FolderNotes, open_history
from dmsweb.client.history.jobs import JobRecord, find_job, save_job
from dmsweb.client.history.results import read_stamp
from dmsweb.client.rerun import earlier_results
from dmsweb.client.rerun.earlier_results import bring_missing_results
from dmsweb.client.scripts import submission
from dmsweb.client.scripts.lender import Lender
from dmsweb.client.scripts.script_run import ScriptOptions, ScriptRun
from dmsweb.client.scripts.submission import RunCircumstances, select_project_upload
from dmsweb.client.selection.upload import (
    SelectedUpload,
    UploadOptions,
    announce_upload,
    select_upload_files,
)
from dmsweb.client.single_task import SingleTask
from dmsweb.client.submission import DeploymentOptions, Submitter
from dmsweb.client.uploads.task_folders import TaskFolders
from dmsweb.home import Home
from tests.support.downloads import download_archive
from tests.support.folders import list_sent_files, write_files

FRIEND = Lender("did:key:friend", "pc")


class Laptop:
    """A project in which Git ignores `data`, `runs` and `wandb`."""

    def __init__(self, folder):
        self.top = write_files(folder / "lab", {".gitignore": "data\nruns\nwandb"})
        self.session = SimpleNamespace(home=Home(folder / "home"), output=Output(), has_reader=True)
        self.questions = []

    def receive(self, job_id, script, *entries, **options):
        with open_history(self.session.home) as history:
            save_job(history, job_id, JobRecord(folder=self.top, mappings=[], script=script))
        entries = (f"results/{entry}" for entry in entries)
        download_archive(
            self.session, self.top, *entries, source="/work", job_id=job_id, uploaded={""}, **options
        )

    def select(
        self,
        *words,
        script="train.py",
        lender=None,
        answer=None,
        starts_over=False,
        continued_id="",
        **options,
    ):
        run = RunCircumstances(
            script=script,
            starts_over=starts_over,
            continued_id=continued_id,
            find_lender=lambda: lender,
            ask=lambda question: self.questions.append(question) or answer,
        )
        return select_project_upload(self.session, self.top, UploadOptions(command=words, **options), run)

    def send(self, *words, **options):
        return list_sent_files(self.top, self.select(*words, **options).selection) - {
            ".gitignore",
            ".dmsignore",
        }


@pytest.fixture
def laptop(tmp_path, monkeypatch):
    laptop = Laptop(tmp_path)
    monkeypatch.chdir(laptop.top)
    return laptop


def test_ignored_results_travel_but_not_the_own_files_beside_them(laptop, capfd):
    write_files(laptop.top, {"data/raw/labels": "own", ".dmsignore": "**/*.tmp"})
    laptop.receive("a", "prepare.py", "data/clean/train=1", "data/clean/cache.tmp=1", "data/gone=1")
    laptop.receive("b", "train.py", "runs/first/model=1", "runs/edited=1")
    write_files(laptop.top, {"runs/edited": "by hand", "runs/notes": "own"})
    (laptop.top / "data/gone").unlink()

    assert laptop.send() == {"data/clean/train", "runs/first/model", "runs/edited"}
    assert "finds what the script wrote earlier: runs/; --no-resume starts over" in capfd.readouterr().err
    write_files(laptop.top, {"data/gone": "own"})
    assert "data/gone" not in laptop.send()


def test_empty_folder_is_not_named_as_an_earlier_result(laptop, capfd):
    laptop.receive("a", "train.py", "runs/")
    assert (laptop.top / "runs").is_dir()

    laptop.select()

    assert "wrote earlier" not in capfd.readouterr().err


def test_hint_names_a_replaced_file_that_the_job_did_not_get(laptop):
    write_files(laptop.top, {"data/input.txt": "own", "data/other.txt": "own", "log.txt": "own"})
    upload = laptop.select()
    laptop.receive("a", "train.py", "data/input.txt=downloaded", "data/train.bin=1", "log.txt=new")

    assert upload.explain_replaced_omissions(laptop.session.home, "a") == (
        "the job did not get your data/input.txt; "
        "if it should read that, move it back and add --include data/input.txt"
    )
    assert not upload.explain_replaced_omissions(laptop.session.home, "b")


@pytest.mark.parametrize("is_result", [False, True])
def test_private_file_that_takes_its_place_again_does_not_go_to_a_lender(laptop, is_result):
    if is_result:
        laptop.receive("own", "prepare.py", "data/labels=private")
    else:
        write_files(laptop.top, {"data/labels": "private"})
    laptop.receive("a", "train.py", "data/labels=theirs", site=FRIEND.did)
    assert laptop.send(lender=FRIEND) == {"data/labels"}
    next(laptop.top.glob(".dms-results/*/*/data/labels")).rename(laptop.top / "data/labels")
    assert not laptop.send(lender=FRIEND)


@pytest.mark.parametrize(
    ("target", "word"), [("data", "runs"), ("data", "runs/labels"), (".", "runs/data"), ("wandb", "runs")]
)
def test_link_of_a_lender_sends_no_private_file(laptop, target, word):
    write_files(laptop.top, ["data/labels"])
    laptop.receive("a", "prepare.py", "wandb/private=1")
    laptop.receive("b", "train.py", f"runs>{target}", site=FRIEND.did)
    assert Path(word).exists()
    for options in ({}, {"include": ["runs"]}):
        sent = laptop.select("--out", word, lender=FRIEND, **options).selection.sent
        assert sent.keys() == {".gitignore", "runs"}


def test_link_of_a_lender_names_its_own_checkpoint(laptop):
    laptop.receive("a", "train.py", "runs/1/model=1", "runs/2/model=2", "runs/last>2", site=FRIEND.did)
    write_files(laptop.top, ["runs/2/notes"])
    options = UploadOptions(command=["--resume", "runs/last"])
    sent = select_upload_files(laptop.session.home, laptop.top, options).sent
    assert sent.keys() == {".gitignore", "runs", "runs/last", "runs/2", "runs/2/model"}


def test_own_file_in_the_folder_of_an_earlier_try_is_no_result(laptop):
    folders = TaskFolders(laptop.session, "array", Path("runs"), {})
    folders.download_task({"Index": 0, "Deployment": "first", "Allocations": []})
    write_files(laptop.top, ["runs/0/notes"])
    folders.download_task({"Index": 0, "Deployment": "second", "Allocations": []})
    assert [Path(path).name for path in laptop.send()] == ["task.json"] * 2


def test_run_that_starts_over_lacks_only_what_other_jobs_of_its_script_wrote(laptop):
    laptop.receive("a", "prepare.py", "data/train=1")
    laptop.receive("b", "train.py", "runs/old=1", "runs/edited=1", "score=1")
    laptop.receive("c", "train.py", "runs/own=1")
    write_files(laptop.top, {"runs/edited": "by hand"})
    assert laptop.send("--out", "runs", starts_over=True) == {"data/train", "runs/edited"}
    assert laptop.send(starts_over=True, continued_id="c") == {"data/train", "runs/edited", "runs/own"}
    assert "runs/old" in laptop.send(starts_over=True, include=["runs"])


def test_script_in_a_home_folder_gets_only_the_results_of_that_folder(laptop):
    laptop.receive("a", "prepare.py", "out/vocabulary=1")
    write_files(laptop.top, ["train.py", "diary", "out/letter"])
    download_archive(laptop.session, laptop.top / "other", "results/model=1")
    assert laptop.send(required=["train.py"], is_required_only=True) == {"train.py", "out/vocabulary"}


@pytest.mark.parametrize(
    "words", [["--data", "data"], ["--log_dir=data"], ["paths.root=data"], ["./data"], ["-x", "data/"]]
)
def test_word_that_is_meant_as_a_path_needs_no_question(laptop, words):
    write_files(laptop.top, ["data/a"])
    assert (laptop.send(*words), laptop.questions) == ({"data/a"}, [])


@pytest.mark.parametrize(
    ("answer", "sent", "questions"), [(None, set(), 2), (False, set(), 1), (True, {"wandb/a"}, 1)]
)
def test_bare_word_is_asked_once(laptop, capfd, answer, sent, questions):
    write_files(laptop.top, ["wandb/a"])
    assert [laptop.send("--report_to", "wandb", answer=answer) for _ in range(2)] == [sent] * 2
    assert len(laptop.questions) == questions
    assert capfd.readouterr().err.count("to send it, write ./wandb") == (2 if answer is None else 0)


@pytest.mark.parametrize(("answer", "questions"), [(None, 2), (False, 1), (True, 1)])
def test_ignored_results_of_own_machines_go_to_a_lender_only_after_a_question(
    laptop, capfd, answer, questions
):
    laptop.receive("a", "prepare.py", "data/private=1", "vocabulary=1")
    laptop.receive("b", "train.py", "runs/model=1", site=FRIEND.did)
    assert laptop.select().private_results == ["data"]

    expected = {"vocabulary", "runs/model"} | ({"data/private"} if answer else set())
    assert [laptop.send(lender=FRIEND, answer=answer) for _ in range(2)] == [expected] * 2
    assert len(laptop.questions) == questions
    assert ("add --include data, or --own-machines" in capfd.readouterr().err) == (answer is None)
    assert "data/private" in laptop.send(lender=FRIEND, include=["data"])


def test_pattern_that_names_many_ignored_files_takes_linear_time(laptop, capfd):
    paths = {f"data/{number}.jpg" for number in range(20_000)}
    upload = SelectedUpload(laptop.top, Selection(dict.fromkeys(paths, 1), ignored=paths), UploadOptions())
    began_at = time.process_time()
    with open_history(laptop.session.home) as history:
        announce_upload(laptop.session, upload, FolderNotes(history, laptop.top), paths)
    assert time.process_time() - began_at < 5
    assert "Git ignores it: data/0.jpg (1 B), data/1.jpg" in capfd.readouterr().err


def test_large_results_are_named_before_they_first_travel(laptop, monkeypatch, capfd):
    monkeypatch.setattr(submission, "LARGE_RESULTS_BYTES", 5)
    laptop.receive("a", "train.py", "there/model=123456", site=FRIEND.did)
    assert laptop.send(lender=FRIEND) and not laptop.questions
    laptop.receive("b", "train.py", "here/model=123456")

    assert laptop.send(lender=FRIEND, answer=False) == {"there/model"}
    assert [laptop.send(lender=FRIEND) for _ in range(2)] == [{"here/model", "there/model"}] * 2
    assert capfd.readouterr().err.count("6 B of earlier results have to travel to pc: here/") == 1


def test_continued_job_learns_what_was_deleted_or_edited_since_it_began(laptop, monkeypatch):
    laptop.receive("earlier", "train.py", "before=1")
    (laptop.top / "before").unlink()
    laptop.select()
    began_at = time.time()
    laptop.receive(
        "a", "train.py", "out/a=1", "runs/bad 1=1", "runs/edited=1", "runs/same=1", "runs/rotated=1"
    )
    laptop.receive("a", "train.py", "runs/next=1", attempt=2, deleted=["runs/rotated"])
    for path in ("out/a", "runs/bad 1"):
        os.remove(path)  # noqa: PTH107
    Path("out").rmdir()
    write_files(laptop.top, {"runs/edited": "by hand"})
    laptop.select()

    arguments = (laptop.session.home, laptop.top, "a", began_at)
    assert earlier_results.list_superseded_paths(*arguments) == ["out", "runs/bad%201", "runs/edited"]
    monkeypatch.setattr(earlier_results, "PATHS_MAX", 2)
    assert earlier_results.list_superseded_paths(*arguments) == ["out", "runs"]


@pytest.mark.parametrize("key", ["prepare", "aaaaaaaa"])
def test_job_that_is_waited_for_is_not_named_as_missing(laptop, capfd, key):
    jobs = [{"ID": "a" * 64, "Name": "prepare", "Attempt": 1}, {"ID": "b" * 64, "Name": "plot", "Attempt": 1}]
    options = DeploymentOptions(after={"After": [{"Name": key}]})
    bring_missing_results(laptop.session, {"Unfetched": jobs, "LastID": ""}, options, resume=True)
    assert "does not see the results of plot (bbbbbbbb);" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("lender", "answer", "gets_results", "machines"),
    [
        (None, None, True, "own"),
        (FRIEND, True, True, ""),
        (FRIEND, False, False, ""),
        (FRIEND, None, False, ""),
    ],
)
def test_waiting_script_takes_private_results_to_a_lender_only_after_a_question(
    laptop, monkeypatch, lender, answer, gets_results, machines
):
    write_files(laptop.top, ["train.py"])
    monkeypatch.setattr(submission, "predict_lender", lambda *_, **__: lender)
    waiter = submission.ScriptSubmission(
        submitter=Submitter(laptop.session, print, ask=lambda question: answer),
        script=ScriptRun.find(["train.py"], ScriptOptions(), None),
        options=DeploymentOptions(after={"After": [{"Name": "prepare"}]}),
        known={"Unfetched": [], "LastID": "", "HasLenders": True},
        previous=None,
        kind=submission.Kind.JOB,
        resume=True,
    )
    task = SingleTask(executor="docker", image="python", command=["true"], cpu=1, ram="1GB", disk="1GB")

    task, _, record = waiter.prepare(task, UploadOptions(), [])

    assert (GETS_PRIVATE_RESULTS in task.metadata, waiter.choose_machines(record)) == (gets_results, machines)
    assert (LOCAL_GIT_RULES in task.metadata) != gets_results


def test_history_of_release_0_7_is_migrated(laptop):
    model = write_files(laptop.top, ["runs/model"]) / "runs/model"
    laptop.session.home.root.mkdir()
    with closing(sqlite3.connect(laptop.session.home.path(FILE))) as old, old:
        old.executescript(
            "CREATE TABLE arrivals (path, top, stamp, run); CREATE TABLE projects (job, folder)"
        )
        old.execute("INSERT INTO arrivals VALUES (?, ?, ?, 'a/1')", (bytes(model), b"", read_stamp(model)))
        old.execute("INSERT INTO projects VALUES ('a', ?)", [bytes(laptop.top)])
    assert (laptop.send(), laptop.send(starts_over=True)) == ({"runs/model"}, set())
    assert [mapping.here for mapping in find_job(laptop.session.home, "a").mappings] == [laptop.top]
