"""Work that waits for other work, and arrays over a grid, on one site."""

import pytest

from tests.support.live.operations import (
    IMAGE,
    call,
    deploy,
    get_deployment_info,
    make_ensemble,
    shut_down,
    wait_for_status,
)
from tests.support.services import wait_for

SMALL = ("--cpu", "0.2", "--ram", "64MiB")
# It ends when somebody has written its exit code.
GATED = "mkdir /out; echo made >/out/a; until [ -s /tmp/go ]; do sleep 0.2; done; exit $(cat /tmp/go)"


def submit(site, name, script, *options):
    words = ("run", "-d", "--name", name, *SMALL, *options, IMAGE, "--", "sh", "-c", script)
    return site.cli(*words).stdout.split()[0]


def gated(site, name):
    wait_for_status(site, key := submit(site, name, GATED, "--results", "/out"), "Running")
    return key


def let_end(site, key, code):
    site.cli("exec", key, "--", "sh", "-c", f"echo {code} >/tmp/go", check=False)


def reason(site, key):
    return site.read(f"/deployments/{key}/")["reason"]


def array(site, name):
    return site.ask("/dms/node/deployment/info/array", ID=name)["Array"]


@pytest.mark.ci
def test_waiting_work_reserves_nothing_outlasts_its_deadline_and_gets_the_results(site):
    first = gated(site, "first")
    held = site.json("resources")["allocated"]
    second = submit(
        site, "second", "cat /in/out/a; touch /in/out/b || echo read-only", "--after", "first:/in"
    )
    third = deploy(site, make_ensemble("true", kind="task"), After=[{"Name": "second"}])
    assert reason(site, second) == "it waits until first has succeeded"
    assert "Waiting" in site.cli("show", "second").stdout
    assert (site.json("resources")["allocated"], get_deployment_info(site, second)["Allocations"]) == (
        held,
        [],
    )
    before = site.read(f"/deployments/{second}/")["deadline_at"]

    let_end(site, first, 0)
    wait_for_status(site, first, "Completed")
    call(site, "delete", ID=first)  # as `run --rm` does
    wait_for_status(site, third, "Completed")
    assert site.cli("logs", second, "--stream", "stdout", "--raw").stdout.split() == ["made", "read-only"]
    assert site.read(f"/deployments/{second}/")["deadline_at"] > before


def test_failure_ends_the_chain_except_jobs_that_wait_for_any_outcome(site):
    first = gated(site, "fails")
    submit(site, "sweep", "true", "--after", "fails", "--array", "0-3")
    last = submit(site, "last", "true", "--after", "sweep")
    tidy = submit(site, "tidy", "grep made /in/out/a", "--after-end", "fails:/in")
    let_end(site, first, 3)
    wait_for_status(site, tidy, "Completed")
    wait_for_status(site, last, "Failed")
    assert reason(site, last) == "it cannot start: sweep has failed"
    assert array(site, "sweep")["Reason"] == "it cannot start: fails has failed"


def test_stopped_dependent_job_waits_again_after_a_start(site):
    first = gated(site, "slow")
    second = submit(site, "patient", "true", "--after", "slow")
    shut_down(site, second)
    assert "starting main" in site.cli("start", second).stdout
    wait_for(lambda: "slow" in reason(site, second), what="its reason", timeout_s=60)
    assert get_deployment_info(site, second)["Allocations"] == []
    let_end(site, first, 0)
    wait_for(
        lambda: site.read(f"/deployments/{second}/")["outcome"] == "completed", what="its end", timeout_s=60
    )


@pytest.fixture(scope="module")
def service(site):
    key = deploy(site, make_ensemble("trap exit TERM; sleep 600 & wait"), Name="serves")
    waiter = submit(site, "behind", "true", "--after-end", "serves")
    yield key
    shut_down(site, waiter, key)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (("--after", "nothing"), "submit it first"),
        (("--after", "me", "--name", "me"), "me after me"),
        (("--after", "behind", "--name", "serves"), "serves after behind after serves"),
        (("--after", "serves"), "never succeeds"),
        (("--after-end", "serves:/in"), "keeps no results"),
        (("--after", "behind", "--every", "1h"), "excludes"),
    ],
)
def test_job_that_can_never_start_is_refused_immediately(site, service, options, words):
    assert words in site.cli("run", "-d", *options, IMAGE, "--", "true", check=False).stderr


def test_access_to_results_is_checked_when_they_are_copied(site):
    site.cli("people", "add", "eve", "--role", "deployer")
    login = ("--url", site.url, "--token", site.json("people", "token", "eve")["token"])
    first = gated(site, "shared")
    site.cli("share", first, "eve")
    asks = ("--after", f"{first}:/in", *login)
    assert "may not read the results" in site.cli("run", *asks, IMAGE, "--", "true", check=False).stderr
    site.cli("share", first, "eve", "--may", "manage")
    hers = submit(site, "hers", "cat /in/out/a", *asks)
    site.cli("share", first, "eve", "--stop")
    let_end(site, first, 0)
    assert wait_for_status(site, hers, "Failed")["Allocations"] == []
    assert "does not share it" in reason(site, hers)


def test_a_grid_gives_variables_and_columns_and_a_retry_takes_another_size(site, tmp_path):
    limit = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    script = f'echo "$RATE/$KIND"; [ "$KIND" = plain ] || [ $({limit}) -gt 100000000 ]'
    grid = ("--grid", "RATE=0.1,0.2", "--grid", 'KIND=plain,"a, $b"', "-e", "RATE=default")
    submit(site, "grid", script, *grid)
    assert site.json("array", "wait", "grid", check=False)["Failed"] == 2
    assert site.cli("array", "show", "grid").stdout.split("\n")[3].lower().split()[4:6] == ["rate", "kind"]

    assert site.json("array", "retry", "grid", "--ram", "128MiB", "--into", str(tmp_path))["Done"] == 4
    said = [(tmp_path / f"{index}/stdout.log").read_text().strip() for index in range(4)]
    assert said == ["0.1/plain", "0.1/a, $b", "0.2/plain", "0.2/a, $b"]
