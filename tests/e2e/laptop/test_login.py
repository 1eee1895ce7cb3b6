"""A laptop with only the client uses a self-signed site. The tests run in order."""

import html
import os
import re
import ssl
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from tests.support.owner import submit_form
from tests.support.require import require
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(600)
IMAGE = "dms.local/base:1"
MAX_INSTALLED_BYTES = 100_000_000  # with the bytecode that pip compiles; iroh has a fifth of it


@dataclass
class Laptop:
    home: Path

    @property
    def project(self) -> Path:
        return self.home / "project"

    def start(self, line: str) -> subprocess.Popen[str]:
        """Start a line in the project's folder, with the laptop's environment activated."""
        if line.startswith("pip "):
            # The environment has no pip, so that all its files count for the size. This one knows the package index.
            line = f"{sys.executable} -m pip --python {self.home}/venv {line.removeprefix('pip ')}"
            variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        else:
            variables = {"HOME": str(self.home), "PATH": f"{self.home}/venv/bin:{os.defpath}"}
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen(
            f"exec {line}", shell=True, cwd=self.project, env=variables, text=True, **pipes
        )

    def run(self, line: str, exit_code: int = 0) -> str:
        """Return what a line prints: its errors, too, if it is expected to fail."""
        with self.start(line) as process:
            try:
                output, errors = process.communicate(timeout=300)
            finally:
                process.kill()
        assert process.returncode == exit_code, f"{line}\n{output}\n{errors}"
        return output + errors if exit_code else output


@pytest.fixture(scope="module")
def dashboard():
    """A logged-in browser at an onboarded site."""
    require("docker")
    with running_site({"DMS_TLS": "self"}) as site:
        site.cli("machines", "onboard", "--no-gpu")
        trust = ssl.create_default_context(cafile=site.home / "tls" / "certificate.pem")
        with httpx.Client(
            base_url=site.url, verify=trust, follow_redirects=True, timeout=60, trust_env=False
        ) as browser:
            submit_form(browser, site.json("people", "add", "alice")["login_url"], {})
            yield browser


@pytest.fixture(scope="module")
def laptop(tmp_path_factory) -> Laptop:
    laptop = Laptop(tmp_path_factory.mktemp("laptop"))
    laptop.project.mkdir()
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", laptop.home / "venv"], check=True)
    return laptop


def copy_command(dashboard: httpx.Client, start: str) -> str:
    (command,) = re.findall(rf'data-copy="({start} [^"]+)"', dashboard.get("/client/").text)
    return html.unescape(command)


def test_command_of_the_dashboard_installs_a_small_client_with_the_right_hash(laptop, dashboard):
    command = copy_command(dashboard, "pip install")
    forged = re.sub(r"[0-9a-f]{64}", "0" * 64, command)
    assert "DO NOT MATCH THE HASHES" in laptop.run(forged, exit_code=1)
    laptop.run(command)
    assert sum(path.lstat().st_size for path in laptop.home.glob("venv/lib/**/*")) < MAX_INSTALLED_BYTES
    assert "only the client is installed" in laptop.run("dms up", exit_code=1)


def test_client_logs_in_with_a_code(laptop, dashboard):
    assert "dms login URL" in laptop.run("dms ps", exit_code=1)
    with laptop.start(copy_command(dashboard, "dms login")) as login:
        try:
            code = next(line.split()[-1] for line in login.stderr if "type the code" in line)
            submit_form(dashboard, "/account/device/", {"code": code, "confirm": "yes"})
            assert "as alice" in login.communicate(timeout=60)[0]
        finally:
            login.kill()


def test_project_runs_at_the_site_and_its_checkpoint_comes_back(laptop):
    (laptop.project / "data.txt").write_text("abc\n")
    (laptop.project / "train.sh").write_text("mkdir out; rev data.txt > out/checkpoint; echo trained\n")
    assert laptop.run(f"dms run --upload . --results out {IMAGE} sh train.sh") == "trained\n"
    assert (laptop.project / "out" / "checkpoint").read_text() == "cba\n"
