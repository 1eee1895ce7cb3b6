"""A laptop with only the client uses a self-signed site, and a lent machine with a simulated GPU."""

import html
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import textwrap
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from tests.support.gpus.machines import RTX_4090, Machine
from tests.support.gpus.simulation import Simulation
from tests.support.owner import submit_form
from tests.support.python_jobs import tag_official_image
from tests.support.require import ROOT, require
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(600)
IMAGE = "dms.local/base:1"
LENDER = "chem-lab"
MAX_INSTALLED_BYTES = 80_000_000
TRAIN = "mkdir -p out; rev data.txt > out/checkpoint; echo trained; ls /dev | grep 'nvidia[0-9]' || true\n"
TRAIN_IN_PYTHON = """
from pathlib import Path
Path("out").mkdir()
Path("out/checkpoint").write_text(Path("data.txt").read_text().upper())
print("trained", *(device.name for device in Path("/dev").glob("nvidia[0-9]")))
"""
# No such release exists, so the test cannot replace an image that somebody has pulled.
PYTHON_VERSION = "3.97"
RUN_IN_KERNEL = """
from jupyter_client.manager import run_kernel
with run_kernel() as kernel:
    reply = kernel.execute_interactive(open("../example.py").read(), timeout=240)
assert reply["content"]["status"] == "ok"
"""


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
def dashboard(tmp_path_factory):
    """A logged-in browser at a site that has no machine on offer but the lent one."""
    require("docker")
    gpus = Simulation(tmp_path_factory.mktemp("gpus"), Machine((RTX_4090,)))
    gpus.write_library_cache()
    with (
        tag_official_image(PYTHON_VERSION),
        running_site({**gpus.environment, "DMS_TLS": "self", "DMS_SITE_NAME": LENDER}) as lender,
        running_site({"DMS_TLS": "self"}) as site,
    ):
        lender.cli("machines", "onboard")
        # The stand-in was not pulled from a registry, so it counts as the lender's private image.
        lender.cli("machines", "allow", "images", f"python:{PYTHON_VERSION}")
        site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        trust = ssl.create_default_context(cafile=site.home / "tls" / "certificate.pem")
        with httpx.Client(
            base_url=site.url, verify=trust, follow_redirects=True, timeout=60, trust_env=False
        ) as browser:
            submit_form(browser, site.json("people", "add", "alice")["login_url"], {})
            yield browser


def copy_command(dashboard: httpx.Client, start: str) -> str:
    (command,) = re.findall(rf'data-copy="({start} [^"]+)"', dashboard.get("/client/").text)
    return html.unescape(command)


def install_client(laptop: Laptop, dashboard: httpx.Client, source: str) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", laptop.home / "venv"], check=True)
    if source == "git":
        laptop.run(f"pip install 'git+{ROOT.as_uri()}#subdirectory=deploy/client'")
    else:
        command = copy_command(dashboard, "pip install")
        assert "DO NOT MATCH THE HASHES" in laptop.run(
            re.sub(r"[0-9a-f]{64}", "0" * 64, command), exit_code=1
        )
        laptop.run(command)
    assert sum(path.lstat().st_size for path in laptop.home.glob("venv/lib/**/*")) < MAX_INSTALLED_BYTES
    assert "only the client is installed" in laptop.run("dms up", exit_code=1)


def log_in(laptop: Laptop, dashboard: httpx.Client) -> None:
    assert "dms login URL" in laptop.run("dms ps", exit_code=1)
    with laptop.start(copy_command(dashboard, "dms login")) as login:
        try:
            code = next(line.split()[-1] for line in login.stderr if "type the code" in line)
            submit_form(dashboard, "/account/device/", {"code": code, "confirm": "yes"})
            assert "as alice" in login.communicate(timeout=60)[0]
        finally:
            login.kill()


@pytest.fixture(scope="module", params=["wheel", "git"])
def laptop(request, dashboard, tmp_path_factory) -> Laptop:
    laptop = Laptop(tmp_path_factory.mktemp(request.param))
    laptop.project.mkdir()
    (laptop.project / "train.sh").write_text(TRAIN)
    install_client(laptop, dashboard, request.param)
    log_in(laptop, dashboard)
    return laptop


def test_project_runs_on_the_lent_machine_and_its_checkpoint_comes_back(laptop):
    (laptop.project / "data.txt").write_text("abc\n")
    assert LENDER in laptop.run("dms machines")
    assert laptop.run(f"dms run --on {LENDER} --upload . --results out {IMAGE} sh train.sh") == "trained\n"
    assert (laptop.project / "out" / "checkpoint").read_text() == "cba\n"


def test_ctrl_c_reaches_the_lent_machine_as_sigint(laptop):
    script = "trap 'echo saved > interrupted; exit' INT; echo ready; while :; do sleep 0.1; done"
    (laptop.project / "wait.sh").write_text(script)
    line = (
        f"env --default-signal=INT dms run --on {LENDER} --upload . --results interrupted {IMAGE} sh wait.sh"
    )
    with laptop.start(line) as process:
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=120)
    assert (process.returncode, (laptop.project / "interrupted").read_text()) == (130, "saved\n")


def test_ssh_and_sync_reach_a_workspace_on_the_lent_machine(laptop):
    name = laptop.home.name
    options = f"--name {name} --volume {name} --image {IMAGE} --cores 0.2 --ram 0.2 --disk 0.1"
    laptop.run(f"dms site template deploy workspace {options} --on {LENDER} --wait")
    (laptop.project / "data.txt").write_text("def\n")
    laptop.run(f"dms volumes sync . {name}:/project")
    assert laptop.run(f"dms ssh {name} -- 'cd ~/project && sh train.sh'") == "trained\n"
    laptop.run(f"dms volumes sync {name}:/project/out ../synced")
    assert (laptop.home / "synced" / "checkpoint").read_text() == "fed\n"
    laptop.run(f"dms delete {name} --stop --volumes")


def test_example_of_the_guide_passes_mypy_and_runs_in_jupyter(laptop):
    guide = (ROOT / "docs/start/install.md").read_text()
    example = textwrap.dedent(re.search(r"^    from dmsweb.client .*?(?=^\S)", guide, re.M | re.S)[0])
    (laptop.home / "example.py").write_text(example)
    mypy = f"{sys.executable} -m mypy --python-executable ../venv/bin/python --cache-dir ../mypy"
    laptop.run(f"{mypy} --strict --disallow-any-expr ../example.py")

    laptop.run("pip install --no-compile ipykernel")
    # The example has no `on`, which would accept the lender.
    laptop.run(f"dms costs accept-site {LENDER}")
    (laptop.project / "data.txt").write_text("ghi\n")
    (laptop.project / ".python-version").write_text(PYTHON_VERSION)
    (laptop.project / "train.py").write_text(TRAIN_IN_PYTHON)
    (laptop.project / "workers.py").write_text("raise SystemExit('a module of the project was imported')")
    shutil.rmtree(laptop.project / "out", ignore_errors=True)
    (laptop.home / "notebook.py").write_text(RUN_IN_KERNEL)
    warning, output, cell_value = laptop.run("python ../notebook.py").splitlines()
    assert "CUDA does not start in its container" in warning  # the simulated driver works only on the host
    assert (output, cell_value) == ("trained nvidia0", str([laptop.project]))
    assert (laptop.project / "out" / "checkpoint").read_text() == "GHI\n"
