"""The scenario of an ordinary day's work, for sites under difficult conditions."""

import json
import re
from collections import Counter
from contextlib import ExitStack, closing

import docker
import pytest

from deployments.rules.states import TERMINAL
from tests.support.history import find_overlapping_runs, record_runs
from tests.support.live.operations import call, deploy, make_ensemble, query_column, remove_all_work
from tests.support.multisite.deployments import get_held_resources
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import PATIENT
from workers.executors.base import LABEL

WAIT_S = 900
SERVES = "trap exit TERM; while :; do sleep 1; done"
SCHEDULED = "SELECT id FROM deployments_deployment WHERE name = 'often' AND status = 'Completed'"
CLIENT = (
    "SELECT status FROM deployments_allocation WHERE name = 'client' AND status IN ('completed', 'failed')"
)
CHORES = ("update", "network", "move", "schedule")
VOLUME = [{"type": "local", "src": "rows", "mount_destination": "/data"}]


def on(site, tree):
    tree["nodes"]["here"]["peer"] = site.document["peer_id"]
    return tree | {"version": "V1"}


def wait_patiently(look, what):
    return wait_for(look, what=what, timeout_s=WAIT_S, every_s=5)


def run_daily_work(sites, folder, task_count, chores=CHORES):
    """Run tasks, and then the chores. `sites` name the real engines.

    The chores are an update with two copies, a request over a private network, a move with a backup, and a schedule.
    """
    home, provider = sites
    home.ask("/dms/backup/set", Address=str(folder / "repository"), Schedule="")
    before = [get_held_resources(site) for site in sites]

    def typed(*words, tree=None):
        (file := folder / "ensemble.yaml").write_text(json.dumps(tree))
        print("dms", *words)
        return home.json(*words, *(("-f", str(file)) if tree else ()), timeout_s=WAIT_S)

    def ended(keys):
        rows = [row for row in home.read("/deployments/", limit=100)["items"] if row["id"] in keys]
        assert [row["reason"] for row in rows if row["status"] == "Failed"] == [], read_tracebacks(home)
        return all(row["status"] in TERMINAL for row in rows)

    with ExitStack() as stack:
        label = f"{LABEL}.allocation"
        histories = [stack.enter_context(record_runs(one.docker, folder / one.name, label)) for one in sites]
        tasks = [
            deploy(home, on(sites[n % 2], make_ensemble("true", kind="task"))) for n in range(task_count)
        ]
        wait_patiently(lambda: ended(tasks), "the end of the tasks")
        expected_starts = dict.fromkeys(tasks, 1)
        running, stopped, moved = [], [], None

        if "update" in chores:
            web = on(provider, make_ensemble(SERVES, replicas=2))
            key = typed("deploy", "--name", "web", "--wait", tree=web)["id"]
            newer = on(provider, make_ensemble(f"echo newer; {SERVES}", replicas=2))
            assert typed("apply", "--name", key, "--yes", "--wait", tree=newer)["update"]["state"] == "done"
            expected_starts[key] = 4
            running.append(key)

        if "network" in chores:
            tree = on(provider, make_ensemble("echo hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"))
            client = make_ensemble(
                "timeout 20 wget -q -O- http://one:8080/", kind="task", wait_for={"one": "healthy"}
            )
            tree["allocations"]["client"] = client["allocations"]["one"]
            tree["nodes"]["home"] = {"allocations": ["client"], "peer": home.document["peer_id"]}
            apart = typed("deploy", "--name", "apart", "--wait", tree=tree)["id"]
            first = wait_patiently(
                lambda: query_column(home, CLIENT), "the first request over the private network"
            )
            assert first == ["completed"], home.json("show", apart)
            call(home, "shutdown", ID=apart)
            stopped.append(apart)

        if "move" in chores:
            db = on(home, make_ensemble(f"echo started >>/data/rows; {SERVES}", volume=VOLUME))
            moved = typed("deploy", "--name", "db", "--wait", tree=db)["id"]
            typed("move", "--yes", moved, "--to", provider.document["peer_id"], "--wait")
            (rows,) = provider.home.glob("work/volumes/*/rows*/rows")
            wait_patiently(lambda: rows.read_text() == "started\n" * 2, "the row of each start")
            typed("volumes", "backup", "rows", "--wait")
            expected_starts[moved] = 2
            running.append(moved)

        if "schedule" in chores:
            typed(
                "deploy",
                "--name",
                "often",
                tree=on(home, make_ensemble("true", kind="task")) | {"schedule": "every 1m"},
            )
            wait_patiently(lambda: query_column(home, SCHEDULED), "a scheduled run")
            typed("schedules", "delete", "often")
        for service in running:
            call(home, "shutdown", ID=service)
        wait_patiently(lambda: ended(running + stopped), "the end of the services")
        runs = [run for history in histories for run in history()]

    starts = Counter(run.allocation.partition("_")[0] for run in runs)
    assert {key: starts[key] for key in expected_starts} == expected_starts
    assert find_overlapping_runs(run for run in runs if moved and run.allocation.startswith(moved)) == []
    for site in sites:
        said = query_column(
            site, "SELECT text FROM deployments_deploymentevent UNION SELECT title FROM node_notice"
        )
        assert [text for text in said if "lost" in text or "failed" in text or "Error" in text] == []
    remove_all_work(home)
    wait_patiently(lambda: [get_held_resources(site) for site in sites] == before, "empty ledgers")
    wait_patiently(lambda: not any(map(list_leftovers, sites)), "engines without leftovers")


def read_tracebacks(site):
    return "\n".join(re.findall(r"Traceback.*?\n\w.*?\n", site.log("worker"), re.DOTALL)[-3:])


def list_leftovers(site):
    with closing(docker.APIClient(site.docker)) as engine:
        names = Counter(one["Name"] for one in engine.networks())
        containers = engine.containers(all=True, filters={"label": f"{LABEL}.deployment"})
    found = [one["Names"] for one in containers if one["Labels"][f"{LABEL}.deployment"]]
    if found := found + [name for name, count in names.items() if count > 1]:
        print(site.name, "still has", found)
    return found


@pytest.fixture(autouse=True)
def usual_patience(monkeypatch):
    require("restic")
    for name in list(PATIENT):
        monkeypatch.delitem(PATIENT, name)
