"""The demo chooses an executor that works, or names one step that helps; it is quiet, and cleans up when it fails."""

import json
import os
import signal
from types import SimpleNamespace

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session
from dmsweb.cli.launch import demo
from dmsweb.cli.launch.demo import DOCKER_FOR_USER, _choose_executor
from dmsweb.cli.main import run
from workers.docker.engine import INSTALL_HINT
from workers.executors.process.cgroups import DELEGATE, ONLY_ROOT


@pytest.mark.parametrize(
    ("for_docker", "for_sandbox", "step"),
    [
        (INSTALL_HINT, ONLY_ROOT, DOCKER_FOR_USER),
        (INSTALL_HINT, DELEGATE, DELEGATE),
        ("Join the group.", DELEGATE, "Join the group"),
    ],
)
def test_missing_executor_gives_one_suggested_fix(
    monkeypatch: pytest.MonkeyPatch, for_docker: str, for_sandbox: str, step: str
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(Refusal) as refused:
        _choose_executor(
            {"docker": {"hint": for_docker}, "process": {"hint": for_sandbox}}, was_running=False
        )
    assert refused.value.hint.partition("; then run ")[0] == step


@pytest.fixture
def fake_site(monkeypatch, tmp_path):
    """Replace the site with a record of what the demo does. `outcome` returns the example's status, or raises."""
    site = SimpleNamespace(events=[], status="Running", outcome=lambda: "Completed")

    def call(session, path, payload):
        if path.endswith("/shutdown"):
            site.events.append("stop example")
            site.status = "Completed"
        return {"onboarded": True, "EnsembleID": "1", "Stdout": "hello"}

    def wait_for(*_):
        site.status = site.outcome()
        return {"id": "1", "status": site.status, "reason": "", "reasons": [], "running_at": None}

    executors = {"docker": {"hint": INSTALL_HINT}, "process": {"available": True}}
    monkeypatch.setenv("DMS_HOME", str(tmp_path))
    monkeypatch.setenv("DMS_PORT", "0")
    monkeypatch.setattr(Session, "call", call)
    monkeypatch.setattr(Session, "deployment", lambda *_: {"status": site.status})
    monkeypatch.setattr(demo, "start_site_and_wait", lambda *_, detach: (None, {}))
    monkeypatch.setattr(demo, "abort_start", lambda _: site.events.append("stop site"))
    monkeypatch.setattr(demo, "wait_for_deployment", wait_for)
    monkeypatch.setattr(demo, "_wait_for_node", lambda _: {"executors": executors})
    monkeypatch.setattr(demo, "_create_login_link", lambda _: "LINK")
    return site


def test_successful_demo_is_quiet_and_leaves_a_running_site(fake_site, capsys):
    assert run(["demo"]) == 0
    out, err = capsys.readouterr()
    assert err.splitlines() == ["starting the site", "deploying examples/hello-process.yaml"]
    assert "LINK" in out and "dms site down" in out and out.count("dms doctor") == 1
    assert fake_site.events == []


def test_once_stops_the_site_and_prints_the_released_fields(fake_site, capsys):
    assert run(["demo", "--once", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {
        "status": "Completed",
        "reason": "",
        "reasons": [],
        "executor": "process",
        "log": "hello",
        "submit_to_running_s": None,
        "deployment_id": "1",
        "url": "LINK",
    }
    assert fake_site.events == ["stop site"]


def interrupt():
    raise KeyboardInterrupt


def terminate():
    # Calls the handler directly: without one, a real signal would end pytest.
    signal.getsignal(signal.SIGTERM)(signal.SIGTERM, None)


@pytest.mark.parametrize(
    ("outcome", "code", "events"),
    [
        pytest.param(lambda: "Failed", 1, ["stop site"], id="failed"),
        pytest.param(lambda: "Running", 1, ["stop example", "stop site"], id="timeout"),
        pytest.param(lambda: 1 / 0, 1, ["stop example", "stop site"], id="exception"),
        (interrupt, 130, ["stop example", "stop site"]),
        (terminate, 130, ["stop example", "stop site"]),
    ],
)
def test_failed_demo_leaves_nothing_running(fake_site, capsys, outcome, code, events):
    fake_site.outcome = outcome
    assert run(["demo"]) == code
    assert fake_site.events == events
    assert "LINK" not in capsys.readouterr().out


def test_failed_demo_keeps_a_site_that_was_running(fake_site, monkeypatch):
    monkeypatch.setattr(demo.control, "read_site_status", lambda _: {"ready": True})
    fake_site.outcome = interrupt
    assert run(["demo"]) == 130
    assert fake_site.events == ["stop example"]
