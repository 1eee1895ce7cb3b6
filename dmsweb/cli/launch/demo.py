"""`demo`: starts a site, runs an example ensemble on it, and shows the way to the dashboard."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any

import click

from capabilities.rules.product import DMS, ROOT
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.show import next_step
from dmsweb.cli.deployment.waiting import wait_for
from dmsweb.cli.launch.site import DEFAULT_PORT
from dmsweb.launch import control
from dmsweb.launch.listen import listening
from dmsweb.launch.report import StartFault
from dmsweb.pages.wording.rules.terms import in_page_words

EXAMPLES = ROOT / "examples"
MEMORY_DIVISOR = 4
DISK = "2GiB"
FACTS_TIMEOUT_S = 30.0
RUN_TIMEOUT_S = 180.0
POLL_S = 0.1
DOCKER_FOR_USER = (
    "install Docker and join its group (Debian, Ubuntu: sudo apt install docker.io && sudo usermod -aG docker $USER), "
    "and log in again"
)
# The variables that name another site than this machine's.
REMOTE_VARIABLES = ("DMS_URL", "DMS_TOKEN")


@verb("demo", help="Start a site, deploy an example and show the result.")
@click.option("--once", is_flag=True, help="Stop the site afterwards, unless it was running before.")
def demo(session: Session, once: bool) -> None:
    """Start the site, onboard, deploy the example, and show its log and a login link."""
    say = session.output.log
    _use_local_site(session)
    was_running = bool(control.status(session.home)["ready"])
    if not was_running:
        say("starting the site")
        if once or _port_taken(session):
            _dms(session, "up", "--detach", "--port", "0")
        else:
            _dms(session, "up", "--detach")
    executor = ""
    try:
        executor = _executor(_node(session)["executors"], say, was_running=was_running)
        answer = _run(session, executor, say)
    finally:
        # Most steps that help take effect only in a site that starts afterwards.
        if (once or not executor) and not was_running:
            _dms(session, "down")
    session.show(answer, lambda out: _people(out, answer, once))
    if answer["status"] != "Completed":
        session.exit(EXIT_FAILED)


def _use_local_site(session: Session) -> None:
    remote = session.url
    session.here("the demo")
    if remote:
        session.output.log(f"ignoring DMS_URL ({remote}): the demo uses a site on this machine")


def _port_taken(session: Session) -> bool:
    """Return whether the default port is to be used but another program has it."""
    if os.environ.get("DMS_PORT") or control.remembered_port(session.home):
        return False
    try:
        listening("127.0.0.1", DEFAULT_PORT).close()
    except StartFault:
        session.output.log(f"port {DEFAULT_PORT} is in use; taking a free one")
        return True
    return False


def _executor(
    reported: Mapping[str, answers.ExecutorReport], say: Callable[[str], None], *, was_running: bool
) -> str:
    """Return the executor for the example. Refusal with one step that helps if the node has none."""
    docker, sandbox = reported.get("docker", {}), reported.get("process", {})
    if docker.get("available"):
        return "docker"
    without = f"Docker is not available ({docker.get('detail') or 'no engine'})"
    if sandbox.get("available"):
        say(f"{without}; the same workload runs in a sandboxed process instead")
        if hint := docker.get("hint"):
            say(f"  hint: {hint}")
        return "process"
    # Imported here because the executors take a moment to load.
    from workers.executors.docker.engine import INSTALL_HINT
    from workers.executors.process.cgroups import ONLY_ROOT

    # An engine that is there already is nearer than a sandbox, and a sandbox is nearer than a new engine.
    step = docker.get("hint") or INSTALL_HINT
    if step == INSTALL_HINT and sandbox.get("hint") not in (None, "", ONLY_ROOT):
        step = sandbox["hint"]
    elif step == INSTALL_HINT and os.geteuid() != 0:
        step = DOCKER_FOR_USER
    before = f"{DMS} down and " if was_running else ""
    raise Refusal(
        "no_executor",
        f"nothing can run here: {without}, and neither is a sandbox ({sandbox.get('detail') or 'no report'})",
        hint=f"{step.rstrip('.')}; then run {before}{DMS} demo again",
    )


def _run(session: Session, executor: str, say: Callable[[str], None]) -> dict[str, Any]:
    if not session.call("/dms/node/onboarding/status", {})["onboarded"]:
        ram = int(session.call("/dms/node/hardware/spec", {})["Resources"]["ram"]["size"]) // MEMORY_DIVISOR
        say(f"onboarding: 1 core, {ram / (1 << 30):.1f} GiB of memory, {DISK} of disk")
        offer = {"cpu": {"cores": 1}, "ram": {"size": f"{ram >> 20}MiB"}, "disk": {"size": DISK}}
        session.call(
            "/dms/node/onboarding/onboard", {"NoGPU": True, "Config": {"onboarded_resources": offer}}
        )
    file = EXAMPLES / ("hello.yaml" if executor == "docker" else "hello-process.yaml")
    say(f"deploying {file.relative_to(EXAMPLES.parent)}")
    submitted = time.time()
    from dmsweb.cli.deployment.reading import (
        ensemble_text,
    )  # loading the parser takes as long as all the rest

    created = session.call("/dms/node/deployment/new", {"Ensemble": ensemble_text(str(file))})
    document = wait_for(session, created["EnsembleID"], RUN_TIMEOUT_S)
    running = document["running_at"]
    return {
        "status": document["status"],
        "reason": document["reason"],
        "reasons": document["reasons"],
        "executor": executor,
        "log": _log(session, document["id"]),
        "submit_to_running_s": round(datetime.fromisoformat(running).timestamp() - submitted, 3)
        if running
        else None,
        "deployment_id": document["id"],
        "url": json.loads(_dms(session, "user", "login-link", "--json"))["login_url"],
    }


def _log(session: Session, deployment_id: str) -> str:
    """Return the example's log. It is empty if the example was not placed; then the reasons say why."""
    try:
        answer = session.call(
            "/dms/node/deployment/logs", {"EnsembleID": deployment_id, "AllocationName": ""}
        )
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
        return ""
    return answer["Stdout"]


def _node(session: Session) -> answers.Node:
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


def _dms(session: Session, *args: str) -> str:
    """Run another verb on the same home and return its stdout. Its progress goes to stderr."""
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "dmsweb.cli",
            *args,
            *(["--json"] if session.json and args[0] == "up" else []),
        ],
        env=_without_url() | {"DMS_HOME": str(session.home.root)},
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    if done.returncode:
        if session.json:
            raise _forwarded(done.stdout, f"{DMS} {' '.join(args)}")
        raise Refusal("failed", f"{DMS} {' '.join(args)} failed", hint="the lines above give the reason")
    if args[0] == "up":
        sys.stderr.write(done.stdout)
    return done.stdout


def _without_url() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name not in REMOTE_VARIABLES}


def _forwarded(stdout: str, command: str) -> Refusal:
    """Return the refusal for a problem document that another verb printed."""
    try:
        document = json.loads(stdout)
        code = str(document["type"]).rpartition(":")[2]
    except (ValueError, KeyError, TypeError):
        return Refusal("failed", f"{command} failed", hint="the lines above give the reason")
    detail = f"{command} failed: {document.get('detail', '')}"
    return Refusal(code, detail, hint=str(document.get("hint", "")))


def _people(out: Output, answer: dict[str, Any], once: bool) -> None:
    line = out.line
    if answer["status"] == "Completed" or answer["log"]:
        line(f"\n{answer['status']} with the {answer['executor']} executor; its log:\n")
        line(answer["log"])
    if answer["status"] != "Completed":
        why = in_page_words(answer["reason"]) or "the reason is not known yet"
        line(f"\nthe example is {answer['status']}, not Completed: {why}")
        next_step(out, answer["reasons"])
    if answer["submit_to_running_s"] is not None:
        line(f"time from submit to running: {answer['submit_to_running_s']} s")
    if not once:
        line(f"open the dashboard (the link works once): {answer['url']}\nstop the site with {DMS} down")
