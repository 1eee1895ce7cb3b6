"""A laptop that has joined two sites: where its commands go, also while one is off."""

import json
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from deployments.ensemble.parse import parse_ensemble
from dmsweb.cli.main import run
from dmsweb.client import Client
from dmsweb.client.saved_login import list_joined_sites
from dmsweb.client.single_task import SingleTask, render_ensemble
from dmsweb.client.sites import survey
from dmsweb.client.sites.offers import PLAN, build_size_ensemble
from dmsweb.home import Home
from node.actors.invocation import invoke
from tests.support.friend_sites import run_joined_site
from tests.support.guest_accounts import make_guest_account
from tests.support.require import ROOT

RUN = "run -d --name train --results out alpine"
RUNNING_JOB = {"ID": "0123abcd", "Ended": False, "LastID": "0123abcd"}


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DMS_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("DMS_URL", raising=False)
    monkeypatch.delenv("DMS_TOKEN", raising=False)
    return Home(tmp_path / "home")


@pytest.fixture
def alice(home):
    with run_joined_site(home, "alice") as site:
        yield site


@pytest.fixture
def bob(home):
    with run_joined_site(home, "bob") as site:
        yield site


@pytest.fixture
def laptop(alice, bob, capsys):
    def run_command(line, code=0):
        exit_code, output = run(line.split()), capsys.readouterr()
        assert exit_code == code, output
        return output

    return run_command


def list_sites_with(ending, *sites):
    return [site.name for site in sites if site.list_requests(ending)]


@pytest.mark.parametrize(
    ("line", "ending"),
    [
        ("stop web", "/shutdown"),
        ("deployments array cancel sweep", "/array/cancel"),
        ("schedules pause nightly", "/schedule/pause"),
    ],
)
def test_command_goes_to_the_site_that_has_the_name(laptop, alice, bob, line, ending):
    bob.add_deployment("web")
    bob.arrays, bob.schedules = ["sweep"], ["nightly"]
    laptop(line)
    assert list_sites_with(ending, alice, bob) == ["bob"]


@pytest.mark.parametrize("status", ["Running", "Completed"])
def test_name_at_two_sites_is_refused_with_both_ids(laptop, alice, bob, status):
    keys = [site.add_deployment("web", status) for site in (alice, bob)]
    assert f"{keys[0][:8]} at alice, {keys[1][:8]} at bob" in laptop("stop web", 1).err
    assert not list_sites_with("/shutdown", alice, bob)


def test_name_means_the_work_that_has_not_ended(laptop, alice, bob):
    alice.add_deployment("web", "Completed")
    bob.add_deployment("web")
    laptop("stop web")
    assert list_sites_with("/shutdown", alice, bob) == ["bob"]


def test_only_a_reading_command_takes_a_name_that_an_offline_site_may_have(laptop, alice, bob):
    key, bob.is_off = alice.add_deployment("web"), True
    assert "bob may have another" in laptop("ps web").err
    assert "--url alice" in laptop("stop web", 1).err
    assert not alice.list_requests("/shutdown")
    laptop("stop web --url alice")
    laptop(f"stop {key[:8]}")
    assert len(alice.list_requests("/shutdown")) == 2


def test_missing_name_mentions_the_offline_site(laptop, bob):
    bob.is_off = True
    problem = json.loads(laptop("stop web --json", 1).out)
    assert problem["type"].endswith(":not_found")
    assert "bob does not answer" in problem["detail"]


def test_known_work_does_not_wait_for_a_silent_site(laptop, alice, bob, monkeypatch):
    monkeypatch.setattr(survey, "GRACE_S", 0)
    laptop(f"{RUN} --on alice")
    bob.is_responding.clear()
    for line in (f"stop {alice.deployments[0]['id']}", "stop train", RUN):
        assert "bob" not in laptop(line).err
    assert (len(alice.list_requests("/shutdown")), len(alice.deployments)) == (2, 2)


def test_name_that_was_sent_to_an_offline_site_is_not_guessed(laptop, alice, bob):
    laptop(f"{RUN} --on alice")
    laptop(f"{RUN} --on bob")
    bob.is_off = True
    assert "bob may have another" in laptop("stop train", 1).err


def test_wait_takes_work_of_different_sites(laptop, alice, bob):
    alice.add_deployment("first", "Completed")
    bob.add_deployment("second", "Failed")
    assert laptop("deployments wait first second").out.split() == ["0", "1"]


@pytest.mark.parametrize(
    ("site", "change", "reason"),
    [
        ("alice", {"has_capacity": False}, "free capacity"),
        ("alice", {"has_ended_agreement": True}, "free capacity"),
        ("alice", {"is_off": True}, "free capacity"),
        ("bob", {"has_volume": True, "has_capacity": False}, "its volumes"),
    ],
)
def test_run_chooses_the_better_site(laptop, alice, bob, request, site, change, reason):
    vars(request.getfixturevalue(site)).update(change)
    assert f"using the site bob, which has {reason}" in laptop(RUN).err
    assert list_sites_with("/new", alice, bob) == ["bob"]


@pytest.mark.parametrize("option", ["--on bob", "--url bob"])
def test_run_goes_to_its_unfinished_job_although_another_site_has_capacity(laptop, alice, bob, option):
    laptop(f"{RUN} {option}")
    bob.requests.clear()
    bob.previous, bob.has_capacity = RUNNING_JOB, False
    assert "has not ended" in laptop(RUN, 125).err
    assert not list_sites_with("/new", alice, bob)


def test_script_goes_to_the_site_that_has_its_job(laptop, alice, bob):
    Path("pyproject.toml").write_text("[project]\nname = 'model'\nversion = '1'\n")
    Path("train.py").write_text("print(1)\n")
    bob.previous = RUNNING_JOB
    laptop("run -d --on bob train.py", 125)
    assert "bob, which has the earlier job" in laptop("run -d train.py", 125).err
    _, asked, submitted = bob.list_requests("/new/previous")
    assert asked == submitted
    assert alice.list_requests("/plan") and not alice.list_requests("/new/previous")


def test_run_stays_with_its_project_and_names_that_site_when_it_is_off(laptop, alice, bob):
    laptop("run -d --on bob alpine")
    assert "bob, which has the project" in laptop("run -d alpine").err
    bob.is_off = True
    assert "warning: bob does not answer" in laptop("run -d alpine").err


@pytest.mark.parametrize(("on", "machine"), [("bob", None), ("bob-pc", "bob-pc")])
def test_on_takes_a_site_or_its_machine(laptop, alice, bob, on, machine):
    laptop(f"{RUN} --on {on}")
    assert [fields.get("On") for fields in bob.list_requests("/new")] == [machine]


def test_on_refuses_unknown_and_ambiguous_machines(laptop, alice, bob):
    assert "alice, bob" in laptop(f"{RUN} --on nowhere", 125).err
    alice.machine = bob.machine
    assert "several sites have a machine" in laptop(f"{RUN} --on bob-pc", 125).err


def test_chain_stays_on_one_site(laptop, alice, bob):
    bob.arrays, bob.has_capacity = ["sweep"], False
    laptop("run -d --after sweep alpine")
    assert list_sites_with("/new", alice, bob) == ["bob"]


def test_site_that_is_not_chosen_learns_no_command_or_variable(laptop, bob):
    for _ in range(2):
        laptop("run -d --name hidden --results out -e KEY=hidden hidden/image -- hidden")
    assert bob.list_requests("/plan")
    assert "hidden" not in json.dumps(bob.requests)


@pytest.mark.django_db
@pytest.mark.parametrize("is_guest", [False, True])
def test_site_plans_the_size_of_work_like_the_work_itself(people, is_guest):
    identity = make_guest_account() if is_guest else people.identity("alice")
    task = SingleTask(
        executor="docker",
        image="busybox",
        command=(),
        cpu=None,
        ram="3GiB",
        disk="1GiB",
        gpus="24GB",
        volumes=["data:/d"],
    )
    text = render_ensemble(task)
    whole, size = (
        invoke(identity=identity, path=PLAN, payload={"Ensemble": ensemble}, source="rest").wire()
        for ensemble in (text, build_size_ensemble(parse_ensemble(text).require_ensemble()))
    )
    assert size["totals"]["needed"] == whole["totals"]["needed"]
    assert size["volumes"] == whole["volumes"] != []


@pytest.mark.parametrize("line", ["apply --name shop", "compose -p shop up -d"])
def test_project_is_not_created_again_while_a_site_is_off(laptop, alice, bob, line):
    Path("compose.yaml").write_text("services:\n  web:\n    image: nginx\n")
    bob.is_off = True
    assert "to create it" in laptop(line, 1).err
    assert not alice.list_requests("/plan")


@pytest.mark.parametrize(("options", "expected"), [("", "alice"), ("--replace", "bob"), ("--on bob", "bob")])
def test_deploy_replaces_at_the_site_that_has_the_name(laptop, alice, bob, options, expected):
    task = SingleTask(
        executor="docker", image="alpine", command=(), cpu=1, ram="1GiB", disk="1GiB", name="shop"
    )
    Path("shop.json").write_text(render_ensemble(task))
    bob.add_deployment("shop")
    laptop(f"deploy shop.json {options}")
    assert list_sites_with("/new", alice, bob) == [expected]


def test_lists_cover_the_sites_that_answer(laptop, alice, bob):
    alice.add_deployment("web")
    bob.add_deployment("train")
    page = json.loads(laptop("ps --json").out)
    assert [(row["name"], row["joined_site"]) for row in page["items"]] == [
        ("web", "alice"),
        ("train", "bob"),
    ]
    assert "site" in laptop("deployments list").out.lower().split()
    assert {"alice-pc", "bob-pc"} <= set(laptop("machines").out.split())
    totals = json.loads(laptop("machines --json").out)["Totals"]
    assert (totals["CenticoresFree"], totals["CenticoresMost"]) == (200, 100)
    bob.is_off = True
    output = laptop("ps")
    assert "web" in output.out
    assert "bob does not answer" in output.err
    alice.is_off = True
    assert "alice does not answer; bob does not answer" in laptop("ps", 1).err


def test_compare_ranks_the_runs_of_all_sites(laptop, alice, bob):
    alice.runs, bob.runs = [("a1", 0.3), ("a2", 0.5)], [("b1", 0.2), ("b2", 0.4)]
    document = json.loads(laptop("compare --json").out)
    assert [run["name"] for run in document["runs"]] == ["b1", "a1", "b2", "a2"]
    assert "best: a1" in laptop("compare a1 b2").err
    assert [line.split(",")[-1] for line in laptop("compare --csv a2 b2").out.split()] == [
        "joined_site",
        "bob",
        "alice",
    ]
    assert "'c1'" in laptop("compare a1 c1", 1).err


def test_other_commands_need_the_name_of_a_site(laptop, alice, bob, monkeypatch):
    assert "alice, bob" in laptop("secrets list", 1).err
    assert "alice, bob" in laptop("ps --url carol", 1).err
    assert not alice.requests + bob.requests
    monkeypatch.setenv("DMS_URL", "bob")
    laptop("ps")
    assert list_sites_with("/deployments/", alice, bob) == ["bob"]


def test_ssh_config_works_with_joined_sites(laptop, tmp_path):
    assert "ProxyCommand" in laptop(f"deployments ssh-config --print --file {tmp_path}/config").out


def test_job_of_the_python_api_stays_with_its_site(alice, bob):
    alice.add_deployment("web")
    with Client() as client:
        job = client.run("alpine", name="train", on="bob")
        assert [listed.name for listed in client.list()] == ["web", "train"]
        assert client.get("train") == job
        assert [machine.site for machine in client.machines()] == ["alice", "bob"]
    alice.is_off = True
    assert pickle.loads(pickle.dumps(job)).refresh().name == "train"  # noqa: S301


@pytest.mark.parametrize(("computers", "has_left"), [(1, True), (2, False)])
def test_logout_ends_the_agreement_only_with_the_last_computer(laptop, home, bob, computers, has_left):
    bob.computers = computers
    laptop("site logout bob --yes")
    assert bool(bob.list_requests("/dms/me/leave")) == has_left
    assert bob.list_requests("/dms/token/revoke")
    assert [site.name for site in list_joined_sites(home)] == ["alice"]


def test_logout_neither_guesses_nor_leaves_unasked(laptop, home, bob):
    assert "alice, bob" in laptop("site logout", 1).err
    assert "last computer" in laptop("site logout bob", 1).err
    assert len(list_joined_sites(home)) == 2
    bob.is_off = True
    assert "ask its owner" in laptop("site logout bob").err
    assert len(list_joined_sites(home)) == 1


def test_one_site_costs_no_question_and_no_import(alice):
    program = (
        "import sys; from dmsweb.cli.main import run; "
        "codes = [run(line.split()) for line in ('run -d --on alice alpine', 'stop alpine', 'ps')]; "
        "print(codes, [name for name in sys.modules if name.startswith('dmsweb.client.sites')])"
    )
    process = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert process.stdout.splitlines()[-1] == "[0, 0, 0] []", process.stderr
    assert not alice.list_requests("/plan")
    assert "On" not in alice.list_requests("/new")[0]


def test_token_of_the_environment_does_not_reach_a_joined_site(laptop, alice, bob, monkeypatch):
    monkeypatch.setenv("DMS_URL", "https://own.invalid")
    monkeypatch.setenv("DMS_TOKEN", "token-of-my-own-site")
    laptop("ps --url alice")
    assert Client("alice").list() == []
    monkeypatch.delenv("DMS_URL")
    bob.login.delete(Home.from_environment())
    laptop("ps")
    assert "the token of another site" in laptop("ps --token chosen", 1).err
    monkeypatch.setenv("DMS_URL", "alice")
    assert "the token of another site" in laptop("ps", 1).err
