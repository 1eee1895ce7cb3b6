"""Health checks asked of real containers: good answers, bad ones, hostile ones, all bounded."""

import socket
import time
from contextlib import closing
from typing import Any

import pytest

from deployments.ensemble.model import ExpectedResponse, HealthcheckSpec
from tests.integration.docker_rig import Rig, wait_for
from tests.support.executors.health import LIMIT_S, SERVE, check_health_once
from workers.runner.health.checks import HealthCheckTarget, run_health_check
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
