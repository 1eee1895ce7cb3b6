"""Health checks asked of real containers and sandboxes: good answers, bad ones, hostile ones, all bounded."""

import os
import socket
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from typing import Any

import pytest

from deployments.spec.ensemble.model import ExpectedResponse, HealthcheckSpec
from tests.integration.docker_rig import Rig, wait_for
from tests.integration.process_site import Bench, process_bench
from tests.support.executors.health import LIMIT_S, SERVE, check_health_once
from workers.executors.base import Cause
from workers.runner.health.checks import HealthCheckResult, HealthCheckTarget, run_health_check
from workers.runner.health.connection import ForeignAddressError, require_local_bridge

OK = "HTTP/1.1 200 OK\\r\\n"
# What answers every connection with the output of a command.
TRICK = 'printf %s "$ANSWER" > /tmp/answer; chmod 755 /tmp/answer; exec nc -ll -p 8080 -e sh /tmp/answer'


def tricky(rig: Rig, answer: str) -> str:
    """Start a container that answers every connection on 8080 with the output of `answer`, a shell script."""
    name = rig.start("sh", "-c", TRICK, params={"environment": [f"ANSWER={answer}"]})
    wait_for(lambda: check_health_once(rig, name, type="tcp", port=8080).good, "it listens")
    return name


@pytest.fixture
def web(rig: Rig) -> str:
    """A container that serves /health with the body `all is well` on port 8080."""
    name = rig.start("sh", "-c", SERVE, params={"environment": ["BODY=all is well"]})
    wait_for(lambda: check_health_once(rig, name, type="tcp", port=8080).good, "it listens")
    return name


def test_http_check_judges_status_and_body(rig: Rig, web: str) -> None:
    found = check_health_once(rig, web, type="http", endpoint="/health", port=8080)
    assert found.good is True
    assert found.text.startswith("GET /health -> 200 after ")
    found = check_health_once(
        rig,
        web,
        type="http",
        endpoint="http://localhost:8080/health",
        response=ExpectedResponse(value="all is well"),
    )
    assert found.good is True
    found = check_health_once(rig, web, type="http", endpoint="http://web:8080/nothing")
    assert (found.good, found.text.split(" after ")[0]) == (False, "GET /nothing -> 404")
    assert check_health_once(rig, web, type="http", endpoint="/nothing", port=8080, status="404").good is True
    found = check_health_once(
        rig, web, type="http", endpoint="/health", port=8080, response=ExpectedResponse(value="all")
    )
    assert found.good is False
    assert '"all is well" is not "all"' in found.text
    contains: dict[str, Any] = {"response": ExpectedResponse("contains", "is we")}
    assert check_health_once(rig, web, type="http", endpoint="/health", port=8080, **contains).good is True
    found = check_health_once(rig, web, type="http", endpoint="/health", port=8081)
    assert (found.good, "refused" in found.text) == (False, True)


@pytest.mark.parametrize("pid_is_ours", [True], ids=["from outside"])
def test_check_reports_a_service_that_listens_only_on_loopback(
    rig: Rig, pid_is_ours: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = rig.start("httpd", "-f", "-p", "127.0.0.1:8080", "-h", "/etc")
    if pid_is_ours:
        monkeypatch.setattr(rig.docker, "run_inside", None)  # an image may have no `cat`
    else:  # as with an engine in a virtual machine
        elsewhere = replace(rig.docker.inspect(name), pid=os.getpid())
        monkeypatch.setattr(rig.docker, "inspect", lambda _: elsewhere)
    told = "port 8080 listens only on 127.0.0.1 inside its container; let the program listen on 0.0.0.0"
    wait_for(
        lambda: told in check_health_once(rig, name, type="http", endpoint="http://web:8080/").text,
        "it is told",
    )
    assert "listens only" not in check_health_once(rig, name, type="tcp", port=8081).text


@pytest.mark.engines
def test_command_check_judges_exit_code_and_output(rig: Rig, web: str) -> None:
    words = ("sh", "-c", "wget -q -O - http://127.0.0.1:8080/health; echo aside >&2")
    found = check_health_once(
        rig, web, type="command", exec=words, response=ExpectedResponse(value="is well")
    )
    assert (found.good, found.text.split(" after ")[0]) == (True, "exit code 0")
    assert (
        check_health_once(rig, web, type="command", exec=words, response=ExpectedResponse(value="aside")).good
        is True
    )
    found = check_health_once(rig, web, type="command", exec=words, response=ExpectedResponse(value="ill"))
    assert found.good is False
    assert 'does not contain "ill"' in found.text
    found = check_health_once(rig, web, type="command", exec=("sh", "-c", "echo no good; exit 3"))
    assert found.good is False
    assert "exit code 3" in found.text and "no good" in found.text
    assert check_health_once(rig, web, type="command", exec=("no-such-program",)).good is False


@pytest.mark.engines
def test_hanging_check_command_is_killed_with_its_children(rig: Rig, web: str) -> None:
    line = ("sh", "-c", "sleep 4321 & sleep 4322")
    found = check_health_once(rig, web, timeout_s=1.0, type="command", exec=line)
    assert found.good is False
    assert "no answer within 1000 ms" in found.text

    def left() -> bytes:
        return rig.docker.run_inside(web, ["ps", "-o", "args"], timeout_s=LIMIT_S, max_bytes=10_000)[1]

    wait_for(lambda: b"sleep 432" not in left(), "nothing of the command is left")
    assert rig.running(web)


def test_commands_have_no_more_rights_than_the_workload(rig: Rig) -> None:
    name = rig.start("sleep", "600", params={"user": "12345"})
    look = "grep -E 'Cap(Eff|Bnd)|NoNewPrivs'"
    script = f"id -u; {look} /proc/self/status; echo -; {look} /proc/1/status"
    code, output = rig.docker.run_inside(name, ["sh", "-c", script], timeout_s=LIMIT_S, max_bytes=10_000)
    mine, theirs = output.decode().split("-\n")
    assert (code, mine.splitlines()[0]) == (0, "12345")
    assert mine.splitlines()[1:] == theirs.splitlines()


def test_redirect_to_another_host_is_not_followed(rig: Rig) -> None:
    with closing(socket.create_server(("0.0.0.0", 0))) as elsewhere:
        elsewhere.setblocking(False)
        port = elsewhere.getsockname()[1]
        head = (
            f"HTTP/1.1 302 Found\\r\\nLocation: http://172.17.0.1:{port}/\\r\\nContent-Length: 0\\r\\n\\r\\n"
        )
        name = tricky(rig, f"printf '{head}'")
        found = check_health_once(rig, name, type="http", endpoint="/", port=8080)
        assert found.good is False
        assert "302" in found.text and "not followed" in found.text
        assert check_health_once(rig, name, type="http", endpoint="/", port=8080, status="3xx").good is True
        with pytest.raises(BlockingIOError):
            elsewhere.accept()


@pytest.mark.parametrize(
    "answer",
    [f"printf '{OK}Transfer-Encoding: chunked\\r\\n\\r\\n'; while true; do printf '1\\r\\na\\r\\n'; done"],
    ids=["chunks"],
)
def test_endless_http_response_is_bounded(rig: Rig, answer: str) -> None:
    name = tricky(rig, answer)
    found = check_health_once(
        rig, name, type="http", endpoint="/", port=8080, response=ExpectedResponse(value="ok")
    )
    assert found.good is False
    assert len(found.text) < 400


@pytest.mark.parametrize(
    "answer", [f"printf '{OK}\\r\\n'; while true; do printf x; sleep 0.2; done"], ids=["dripping-body"]
)
def test_slow_response_times_out(rig: Rig, answer: str) -> None:
    name = tricky(rig, answer)
    began = time.monotonic()
    found = check_health_once(
        rig, name, timeout_s=1.5, type="http", endpoint="/", port=8080, response=ExpectedResponse(value="ok")
    )
    assert found.good is False
    assert "no answer within 1500 ms" in found.text
    assert time.monotonic() - began < LIMIT_S


def test_checks_connect_only_to_the_allocation_itself(rig: Rig, web: str) -> None:
    host = "http://10.1.2.3:8080/health"
    found = check_health_once(rig, web, type="http", endpoint=host)
    assert (found.good, "not the allocation itself" in found.text) == (False, True)
    for address in ("127.0.0.1", "", "::1"):  # no others, because a broken guard would connect to them
        spec = HealthcheckSpec("tcp", port=22)
        found = run_health_check(
            HealthCheckTarget(web, "a", "a", spec), rig.docker, address, timeout_s=LIMIT_S
        )
        assert (found.good, "not asked" in found.text) == (False, True), address
    gateway = rig.docker.inspect(web).priv_addr.rpartition(".")[0] + ".1"
    with pytest.raises(ForeignAddressError, match="this machine's own"):
        require_local_bridge(gateway)
    with pytest.raises(ForeignAddressError, match="on no bridge"):
        require_local_bridge("192.0.2.1")


@pytest.fixture
def bench() -> Iterator[Bench]:
    """An executor of sandboxed processes."""
    with process_bench("bwrap") as made:
        yield made


def test_command_checks_work_inside_a_sandbox(bench: Bench) -> None:
    run = bench.start("sh", "-c", "echo fine > state; exec sleep 600").execution_id
    wait_for(
        lambda: bench.executor.run_inside(run, ["cat", "state"], timeout_s=LIMIT_S, max_bytes=99)[0] == 0,
        "state",
    )

    def answer(*words: str, value: str = "", timeout_s: float = LIMIT_S) -> HealthCheckResult:
        spec = HealthcheckSpec("command", exec=words, response=ExpectedResponse(value=value))
        return run_health_check(
            HealthCheckTarget(run, "a", "a", spec), bench.executor, "", timeout_s=timeout_s
        )

    assert answer("cat", "state", value="fine").good is True
    assert answer("cat", "state", value="ill").good is False
    assert answer("sh", "-c", "exit 5").good is False
    found = answer("sh", "-c", "sleep 4323 & sleep 4324", timeout_s=1.0)
    assert (found.good, "no answer within" in found.text) == (False, True)

    def left() -> bytes:
        return bench.executor.run_inside(
            run, ["sh", "-c", "cat /proc/[0-9]*/cmdline"], timeout_s=LIMIT_S, max_bytes=10_000
        )[1]

    wait_for(lambda: b"\x00432" not in left(), "nothing of the command is left")
    code, output = bench.executor.run_inside(
        run,
        ["sh", "-c", "id -u; ls /proc/1/root/root; yes | head -c 200000"],
        timeout_s=LIMIT_S,
        max_bytes=2000,
    )
    assert (code, len(output)) == (0, 2000)
    assert b"65534\n" in output  # what it says on the other stream may come first
    bench.executor.kill(run, Cause.UNHEALTHY, "hangs")
    assert bench.ended(run).cause is Cause.UNHEALTHY
    assert answer("true").good is None
