"""`demo`: starts a site, runs an example ensemble on it, and shows the way to the dashboard."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from datetime import datetime
from typing import TypedDict

import click

from capabilities.rules.product import DEFAULT_PORT, DMS, ROOT
from capabilities.rules.refusal import Refusal
from deployments.formats.answers import Reason
from deployments.rules.states import TERMINAL
from dmsweb.cli.common.options import RenewedTimeout
from dmsweb.cli.common.output import EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.show import print_suggested_action
from dmsweb.cli.deployments.waiting import wait_for_deployment
from dmsweb.client import answers
from dmsweb.launch import control
from dmsweb.launch.listen import open_listener
from dmsweb.launch.listen_settings import read_listen_options
from dmsweb.launch.report import StartupError
from node.machines.rules.executors import get_abilities
lazy from dmsweb.cli.launch.up import abort_start, describe_first_login, start_site_and_wait
lazy from dmsweb.client.uploads.ensemble_file import read_valid_ensemble_text
lazy from workers.docker.engine import INSTALL_HINT
lazy from workers.executors.process.cgroups import ONLY_ROOT

EXAMPLES = ROOT / "examples"
MEMORY_DIVISOR = 4
DISK = "2GiB"
FACTS_TIMEOUT_S = 30.0
RUN_TIMEOUT_S = RenewedTimeout(180)
STOP_TIMEOUT_S = 15.0
POLL_S = 0.1
DOCKER_FOR_USER = (
    "install Docker and join its group (Debian, Ubuntu: sudo apt install docker.io && sudo usermod -aG docker $USER), "
    "and log in again"
)
# The variables that name another site than this machine's.
REMOTE_VARIABLES = ("DMS_URL", "DMS_TOKEN")


class DemoResult(TypedDict):
    """The document that `--json` prints. `url` is the login link."""

    status: str
    reason: str
    reasons: list[Reason]
    executor: str
    log: str
    submit_to_running_s: float | None
    deployment_id: str
    url: str


@cli_command("demo", help="Start a site, deploy an example and show the result.")
@click.option("--once", is_flag=True, help="Stop the site afterwards, unless it was running before.")
def demo(session: Session, once: bool) -> None:
    """Start the site, onboard, deploy the example, and show its log and a login link."""
    _use_local_site(session)
    was_running = bool(control.read_site_status(session.home)["ready"])
    with ExitStack() as handlers, ExitStack() as cleanup:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is signal.SIG_DFL:  # under nohup, SIGHUP stays ignored
                signal.signal(number, signal.default_int_handler)
                handlers.callback(signal.signal, number, signal.SIG_DFL)
        if not was_running:
            _start_site(session, cleanup, once=once)
        executor = _choose_executor(_wait_for_node(session)["executors"], was_running=was_running)
        _onboard(session)
        result = _run_example(session, executor, cleanup)
        completed = result["status"] == "Completed"
        stays = was_running or (completed and not once)
        if stays or session.json:
            result["url"] = _create_login_link(session)
        session.show(result, lambda out: _print_result(out, result))
        if not completed:
            session.exit(EXIT_FAILED)
        if stays:
            cleanup.pop_all()


def _start_site(session: Session, cleanup: ExitStack, *, once: bool) -> None:
    session.output.log("starting the site")
    options = read_listen_options(port=0 if once or _is_default_port_taken(session) else None)
    started, created = start_site_and_wait(session.home, options, detach=not once)
    cleanup.callback(abort_start, started)
    if created:
        session.output.log(
            describe_first_login(created["admin"])[0]
        )  # nothing shows the password a second time


def _use_local_site(session: Session) -> None:
    remote = session.url
    session.use_local_site("the demo")
    for name in REMOTE_VARIABLES:
        os.environ.pop(name, None)
    if remote:
        session.output.log(f"ignoring DMS_URL ({remote}): the demo uses a site on this machine")


def _is_default_port_taken(session: Session) -> bool:
    """Return whether the default port is to be used but another program has it."""
    if os.environ.get("DMS_PORT") or control.read_last_port(session.home):
        return False
    try:
        open_listener("127.0.0.1", DEFAULT_PORT).close()
    except StartupError:
        session.output.log(f"port {DEFAULT_PORT} is in use; taking a free one")
        return True
    return False


def _choose_executor(reported: Mapping[str, answers.ExecutorReport], *, was_running: bool) -> str:
    """Return the executor for the example. Refusal with one step that helps if the node has none."""
    docker, sandbox = reported.get("docker", {}), reported.get("process", {})
    if docker.get("available"):
        return "docker"
    if sandbox.get("available"):
        return "process"
    without = f"Docker is not available ({docker.get('detail') or 'no engine'})"
    # An engine that is there already is nearer than a sandbox, and a sandbox is nearer than a new engine.
    step = docker.get("hint") or INSTALL_HINT
    if step == INSTALL_HINT and sandbox.get("hint") not in (None, "", ONLY_ROOT):
        step = sandbox["hint"]
    elif step == INSTALL_HINT and os.geteuid() != 0:
        step = DOCKER_FOR_USER
    before = f"{DMS} site down and " if was_running else ""
    raise Refusal(
        "no_executor",
        f"nothing can run here: {without}, and neither is a sandbox ({sandbox.get('detail') or 'no report'})",
        hint=f"{step.rstrip('.')}; then run {before}{DMS} demo again",
    )


def _onboard(session: Session) -> None:
    if not session.call("/dms/node/onboarding/status", {})["onboarded"]:
        ram = int(session.call("/dms/node/hardware/spec", {})["Resources"]["ram"]["size"]) // MEMORY_DIVISOR
        session.output.log(f"onboarding: 1 core, {ram / (1 << 30):.1f} GiB of memory, {DISK} of disk")
        offer = {"cpu": {"cores": 1}, "ram": {"size": f"{ram >> 20}MiB"}, "disk": {"size": DISK}}
        session.call(
            "/dms/node/onboarding/onboard",
            {"Provisional": True, "NoGPU": True, "Config": {"onboarded_resources": offer}},
        )


def _run_example(session: Session, executor: str, cleanup: ExitStack) -> DemoResult:
    file = EXAMPLES / (
        "hello.yaml" if get_abilities(executor).uses_container_images else "hello-process.yaml"
    )
    session.output.log(f"deploying {file.relative_to(EXAMPLES.parent)}")
    submitted = time.time()
    created = session.call("/dms/node/deployment/new", {"Ensemble": read_valid_ensemble_text(str(file))})
    cleanup.callback(_stop_example, session, created["EnsembleID"])
    document = wait_for_deployment(session, created["EnsembleID"], RUN_TIMEOUT_S)
    running = document["running_at"]
    return {
        "status": document["status"],
        "reason": document["reason"],
        "reasons": document["reasons"],
        "executor": executor,
        "log": _fetch_log(session, document["id"]),
        "submit_to_running_s": round(datetime.fromisoformat(running).timestamp() - submitted, 3)
        if running
        else None,
        "deployment_id": document["id"],
        "url": "",
    }


def _stop_example(session: Session, deployment_id: str) -> None:
    """Stop the example unless it has ended: workloads outlive their site."""
    with suppress(Refusal):  # it has just ended, or the site no longer answers
        if session.deployment(deployment_id)["status"] not in TERMINAL:
            session.call("/dms/node/deployment/shutdown", {"ID": deployment_id, "GraceSeconds": 0})
            limit = time.monotonic() + STOP_TIMEOUT_S
            while session.deployment(deployment_id)["status"] not in TERMINAL and time.monotonic() < limit:
                time.sleep(POLL_S)


def _fetch_log(session: Session, deployment_id: str) -> str:
    """Return the example's log. It is empty if the example was not placed; then the reasons say why."""
    try:
        response = session.call(
            "/dms/node/deployment/logs", {"EnsembleID": deployment_id, "AllocationName": ""}
        )
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
        return ""
    return response["Stdout"]


def _wait_for_node(session: Session) -> answers.Node:
    """Return the site's node as soon as its worker has reported its executors."""
    limit = time.monotonic() + FACTS_TIMEOUT_S
    while True:
        items = session.get("/nodes/")["items"]
        if items and items[0]["executors"]:
            return items[0]
        if time.monotonic() > limit:
            log = session.home.path("log", "worker.log")
            raise Refusal("timed_out", "the node's worker has not reported its executors", hint=f"see {log}")
        time.sleep(POLL_S)


def _create_login_link(session: Session) -> str:
    completed = subprocess.run(
        [sys.executable, "-P", "-m", "dmsweb.cli", "people", "login-link", "--json"],
        env={**os.environ, "DMS_HOME": str(session.home.root)},
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    if completed.returncode:
        raise _parse_forwarded_refusal(completed.stdout, f"{DMS} people login-link")
    return str(json.loads(completed.stdout)["login_url"])


def _parse_forwarded_refusal(stdout: str, command: str) -> Refusal:
    """Return the refusal for a problem document that another verb printed."""
    try:
        document = json.loads(stdout)
        code = str(document["type"]).rpartition(":")[2]
    except ValueError, KeyError, TypeError:
        return Refusal("failed", f"{command} failed", hint="the lines above give the reason")
    detail = f"{command} failed: {document.get('detail', '')}"
    return Refusal(code, detail, hint=str(document.get("hint", "")))


def _print_result(out: Output, result: DemoResult) -> None:
    line = out.print_line
    if result["status"] == "Completed" or result["log"]:
        line(f"\n{result['status']} with the {result['executor']} executor; its log:\n")
        line(result["log"])
    if result["status"] != "Completed":
        reason = result["reason"] or "the reason is not known yet"
        line(f"\nthe example is {result['status']}, not Completed: {reason}")
        print_suggested_action(out, result["reasons"])
    if result["submit_to_running_s"] is not None:
        line(f"time from submit to running: {result['submit_to_running_s']} s")
    if result["url"]:
        line(f"open the dashboard (the link works once): {result['url']}")
        line(f"stop the site with {DMS} site down")
    line(f"{DMS} doctor shows what else this machine can run, and what to install for it")
