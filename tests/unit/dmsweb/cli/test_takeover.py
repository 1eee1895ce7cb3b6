"""`run` continues a job at another friend's while the first one's PC is off. Each command is a real process."""

import signal
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from dmsweb.client import Client, Refusal
from dmsweb.client.checkpoints.unfinished_jobs import find_unfinished_job
from dmsweb.client.history.replaced_jobs import is_replaced, record_replacement
from dmsweb.client.saved_login import SavedLogin
from dmsweb.home import Home
from node.actors.rules.headers import IN_PROGRESS
from tests.support.joined_site import LAST_SEEN, JoinedSite
from tests.support.require import ROOT
from tests.support.scripted_site import run_scripted_site
from tests.support.services import wait_for

pytestmark = pytest.mark.release
TIMEOUT_S = 60
JOB = ("--name", "train", "--results", "/out", "alpine", "true")


@pytest.fixture
def laptop(tmp_path):
    """A laptop that has joined two sites. Its `run` follows a job on `bob`."""
    home, project = Home(tmp_path / "home"), tmp_path / "project"
    project.mkdir()
    environment = {"DMS_HOME": str(home.root), "PYTHONPATH": str(ROOT), "PATH": str(tmp_path / "bin")}
    environment |= {"DMS_RESULTS_COPY_S": "0.5", "DMS_TAKEOVER_HINT_S": "0.1"}
    with ExitStack() as stack:

        def start(*words):
            process = subprocess.Popen(
                [sys.executable, "-m", "dmsweb.cli", *words],
                cwd=project,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        bob, eve = (stack.enter_context(run_scripted_site(JoinedSite(name, home))) for name in ("bob", "eve"))
        bob.write("first\n")
        attached = start("run", "--url", bob.url, *JOB)
        assert attached.stdout.readline() == "first\n"
        yield SimpleNamespace(home=home, project=project, bob=bob, eve=eve, attached=attached, start=start)


def finish(process):
    errors = process.communicate(timeout=TIMEOUT_S)[1]
    return process.returncode, errors


def find_copy(laptop, site):
    return find_unfinished_job(laptop.home, site.job_id).open_store(laptop.home).find_intact_checkpoint()


def wait_for_copy(laptop):
    (work := laptop.project.parent / "work").mkdir()
    (work / "weights").write_bytes(b"step 400")
    digest = laptop.bob.offer_folder(work)
    wait_for(lambda: find_copy(laptop, laptop.bob), what="the copy")
    return digest


def switch_off(laptop):
    """Switch bob's PC off, and wait until the attached `run` names the other friend."""
    laptop.bob.is_off = True
    assert any("to continue on eve instead" in line for line in laptop.attached.stderr)


def rerun(laptop, *options):
    return finish(laptop.start("run", "--detach", *options, *JOB))


def test_same_command_continues_from_the_copy_and_the_old_job_is_given_up(laptop):
    bob, eve, digest = laptop.bob, laptop.eve, wait_for_copy(laptop)
    switch_off(laptop)
    code, errors = rerun(laptop)
    assert code == 125 and all(text in errors for text in (LAST_SEEN, " old", "--yes", "--no-resume")), errors
    assert "new" not in eve.calls and not eve.chunks and not is_replaced(laptop.home, bob.job_id)

    was_recorded = []
    eve.on_call["new"] = lambda: was_recorded.append(is_replaced(laptop.home, bob.job_id))
    assert rerun(laptop, "--yes")[0] == 0
    assert (eve.requests["new"]["Checkpoints"], eve.chunks, was_recorded) == (
        {"main": digest},
        bob.chunks,
        [True],
    )
    assert find_copy(laptop, eve).digest == digest and not find_unfinished_job(laptop.home, bob.job_id)

    bob.is_off = False
    code, errors = finish(laptop.attached)
    assert (code, bob.requests["shutdown"]) == (125, {"ID": bob.job_id})
    assert "has replaced" in errors and not list(laptop.project.iterdir())

    code, errors = finish(
        laptop.start("deployments", "wait", "--url", bob.url, bob.job_id, "--attach", "--results", "/out")
    )
    assert code and "has replaced" in errors and not list(laptop.project.iterdir())
    assert rerun(laptop, "--url", bob.url)[0] == 0
    assert ("update" in bob.calls, bob.calls.count("shutdown")) == (False, 1)


def test_ctrl_c_after_the_hint_leaves_the_job_and_a_rerun_would_start_over(laptop):
    switch_off(laptop)
    laptop.attached.send_signal(signal.SIGINT)
    code, errors = finish(laptop.attached)
    assert (code, "the job goes on" in errors) == (130, True)
    code, errors = rerun(laptop)
    assert (code, "start it over on eve" in errors) == (125, True)


def test_no_resume_replaces_the_job_without_its_copy_and_any_command_stops_it(laptop):
    wait_for_copy(laptop)
    laptop.attached.kill()
    laptop.bob.is_off = True
    assert rerun(laptop, "--no-resume")[0] == 0
    assert "Checkpoints" not in laptop.eve.requests["new"] and find_copy(laptop, laptop.eve) is None

    laptop.bob.is_off = False
    finish(laptop.start("deployments", "wait", "--url", laptop.bob.url, laptop.bob.job_id, "--timeout", "5"))
    assert laptop.bob.deployment["outcome"] == "stopped"


def test_refused_submission_keeps_the_old_job_and_its_copy(laptop):
    digest = wait_for_copy(laptop)
    switch_off(laptop)
    laptop.eve.on_call["new"] = lambda: "quota_exceeded"
    assert rerun(laptop, "--yes")[0] == 125
    assert (is_replaced(laptop.home, laptop.bob.job_id), find_copy(laptop, laptop.bob).digest) == (
        False,
        digest,
    )

    laptop.bob.is_off = False
    laptop.bob.end()
    assert finish(laptop.attached)[0] == 0
    assert (laptop.project / "out").is_dir() and not find_unfinished_job(laptop.home, laptop.bob.job_id)


def test_run_that_was_killed_before_its_submission_leaves_the_copy_for_the_next(laptop):
    digest = wait_for_copy(laptop)
    laptop.attached.kill()
    with record_replacement(laptop.home, laptop.bob.job_id, laptop.bob.url):
        pass
    assert rerun(laptop, "--url", laptop.bob.url, "--yes")[0] == 0
    assert laptop.bob.requests["new"]["Checkpoints"] == {"main": digest}
    assert laptop.bob.calls.count("shutdown") == 1


def test_copy_is_offered_after_the_agreement_has_ended(laptop):
    bob, digest = laptop.bob, wait_for_copy(laptop)
    laptop.attached.kill()
    bob.refusal_status = 403
    bob.on_call = dict.fromkeys(("previous", "plan", "shutdown"), lambda: "not_authorized")
    code, errors = rerun(laptop)
    assert (code, "copy of its results" in errors, "new" in laptop.eve.calls) == (125, True, False), errors
    assert rerun(laptop, "--yes")[0] == 0
    assert laptop.eve.requests["new"]["Checkpoints"] == {"main": digest}


def test_run_at_another_site_names_the_job_that_it_leaves(laptop):
    code, errors = rerun(laptop, "--on", "eve")
    assert (code, "stays on bob" in errors) == (0, True), errors


@pytest.mark.parametrize("interruption", [signal.SIGINT, signal.SIGKILL, None])
def test_next_run_continues_the_successor_of_an_interrupted_takeover(laptop, interruption):
    bob, eve, digest = laptop.bob, laptop.eve, wait_for_copy(laptop)
    laptop.attached.kill()
    bob.is_off, eve.refusal_status = True, 500

    def accept_without_response():
        eve.requests["new"] = {}
        if interruption:
            process.send_signal(interruption)
            process.wait(TIMEOUT_S)
        return "internal"

    eve.on_call["new"] = accept_without_response
    process = laptop.start("run", "--detach", "--yes", *JOB)
    assert finish(process)[0] and is_replaced(laptop.home, bob.job_id)

    eve.end("failed", 1)
    eve.instances[-1]["site"] = ""
    code, errors = rerun(laptop)
    assert (code, "update" in eve.calls) == (0, True), errors
    assert find_copy(laptop, eve).digest == digest and not find_unfinished_job(laptop.home, bob.job_id)


@pytest.mark.parametrize("code", ["connection_lost", "timed_out", "site_offline", IN_PROGRESS])
def test_job_stays_replaced_after_a_lost_response(tmp_path, code):
    home = Home(tmp_path)
    with pytest.raises(Refusal), record_replacement(home, "old", "dmsweb://bob"):
        raise Refusal(code, "no response")
    assert is_replaced(home, "old")


def test_reinstalled_site_with_the_same_name_gets_the_copy(laptop):
    bob, digest = laptop.bob, wait_for_copy(laptop)
    laptop.attached.kill()
    bob.requests.clear()
    bob.job_id = "1" * 64
    SavedLogin(bob.url, "token", name="bob", did="did:key:reinstalled").save(laptop.home)
    assert rerun(laptop, "--url", "bob", "--yes")[0] == 0
    assert bob.requests["new"]["Checkpoints"] == {"main": digest}


def test_script_is_offered_the_results_that_have_come_back(laptop):
    laptop.attached.kill()
    laptop.bob.requests.clear()
    laptop.bob.end("failed", 1)
    (laptop.project / "train.py").write_text("print(1)")
    assert finish(laptop.start("run", "--url", laptop.bob.url, "--results", "out", "train.py"))[0] == 1
    laptop.bob.is_off = True
    code, errors = finish(laptop.start("run", "--yes", "--detach", "--results", "out", "train.py"))
    assert (code, "have come back to your project" in errors) == (0, True), errors
    assert is_replaced(laptop.home, laptop.bob.job_id) and "Checkpoints" not in laptop.eve.requests["new"]


def test_python_api_raises_the_refusal(laptop):
    laptop.bob.is_off = True
    with pytest.raises(Refusal) as refusal:
        Client(laptop.eve.url, home=laptop.home.root).run("alpine", "true", name="train", results="/out")
    assert (refusal.value.code, "new" in laptop.eve.calls) == ("job_elsewhere", False)
