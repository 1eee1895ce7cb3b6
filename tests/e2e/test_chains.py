"""Work that waits for other work, and arrays over a grid, on one site."""

from tests.support.live.operations import (
    IMAGE,
    call,
    get_deployment_info,
    wait_for_status,
)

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


def test_waiting_work_reserves_nothing_outlasts_its_deadline_and_gets_the_results(site):
    first = gated(site, "first")
    held = site.json("resources")["allocated"]
    second = submit(
        site, "second", "cat /in/out/a; touch /in/out/b || echo read-only", "--after", "first:/in"
    )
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
    wait_for_status(site, second, "Completed")
    assert site.cli("logs", second, "--stream", "stdout", "--raw").stdout.split() == ["made", "read-only"]
    assert site.read(f"/deployments/{second}/")["deadline_at"] > before


def test_tasks_of_a_grid_get_their_variables_and_pass_their_results_on_after_a_retry(site):
    limit = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    script = f'mkdir /out; echo "$RATE/$KIND" >/out/a; [ "$KIND" = plain ] || [ $({limit}) -gt 100000000 ]'
    grid = ("--grid", "RATE=0.1", "--grid", 'KIND=plain,"a, $b"', "-e", "RATE=default")
    submit(site, "grid", script, *grid, "--results", "/out", "--retries", "1", "--retry-pause", "0")
    report = submit(site, "report", "cat /in/1/out/a", "--after-end", "grid:/in")
    assert site.json("array", "wait", "grid", check=False)["Failed"] == 1
    assert [task["Tries"] for task in call(site, "info/array", ID="grid")["Tasks"]] == [1, 2]
    assert site.cli("array", "show", "grid").stdout.split("\n")[3].lower().split()[4:6] == ["rate", "kind"]
    wait_for_status(site, report, "Completed")
    assert site.cli("logs", report, "--raw").stdout.splitlines() == ["0.1/a, $b"]

    site.cli("array", "retry", "grid", "--ram", "128MiB")
    merge = submit(site, "merge", "cat /in/0/out/a /in/1/out/a", "--after", "grid:/in")

    wait_for_status(site, merge, "Completed")
    assert site.cli("logs", merge, "--raw").stdout.splitlines() == ["0.1/plain", "0.1/a, $b"]
