"""Run `./dms exec` against a running site, on a terminal or with pipes."""

import os
import subprocess
from typing import Any

import docker
import psutil

from tests.support.envelopes import make_rest_client
from tests.support.pseudo_terminal import TerminalProcess
from tests.support.site import ROOT, Site

EXEC = "/dms/node/allocation/exec"


def start_exec_on_terminal(site: Site, *words: str, **size: int) -> TerminalProcess:
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home), "TERM": "xterm"}
    return TerminalProcess([str(ROOT / "dms"), "exec", *words], environment, **size)


def run_exec_with_pipes(site: Site, *words: str, data: bytes) -> subprocess.CompletedProcess[bytes]:
    """Run the program as a shell does, with pipes."""
    line = [str(ROOT / "dms"), "exec", *words]
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}
    return subprocess.run(line, input=data, capture_output=True, timeout=120, env=environment)


def run_exec(site: Site, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return site.cli("exec", *words, check=False, stdin=stdin)


def is_process_running(name: str, deployment: str, text: str) -> bool:
    """Say whether a process whose command line holds `text` runs on this machine for the deployment."""
    if name == "in-docker":
        engine = docker.from_env()
        try:
            (found,) = engine.containers.list(filters={"label": f"dms.deployment={deployment}"})
            return text in str(found.top()["Processes"])
        finally:
            engine.close()
    return any(
        text in " ".join(one.info["cmdline"] or ()) and one.info["name"] == text.split()[0]
        for one in psutil.process_iter(["cmdline", "name"])
    )


def list_audit_entries(site: Site, outcome: str) -> list[dict[str, Any]]:
    params = {"path": EXEC, "outcome": outcome, "limit": "100"}
    with make_rest_client(site, site.token) as http:
        items: list[dict[str, Any]] = http.get("/audit/", params=params).json()["items"]
    return items
