"""A test-bed has no way out, and leaves no traces."""

import os
import subprocess
import time
from pathlib import Path

import pytest

from tests.support.require import require
from tests.support.site import ROOT
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(400)
SERVICE = """\
version: "V1"
allocations:
  web:
    executor: docker
    type: service
    resources: {cpu: {cores: 0.2}, ram: {size: 64MiB}, disk: {size: 100MiB}}
    execution:
      type: docker
      image: dms.local/base:1
      cmd: [sh, -c, 'echo here >/tmp/index.html; httpd -f -p 8080 -h /tmp']
  sandbox:
    executor: process
    type: service
    resources: {cpu: {cores: 0.2}, ram: {size: 64MiB}, disk: {size: 100MiB}}
    execution: {type: process, cmd: [sleep, '600']}
nodes:
  n:
    allocations: [web, sandbox]
    ports: [{public: 18080, private: 8080, allocation: web}]
"""


def deployed(site: BedSite, folder: Path) -> str:
    """Run a container and a sandbox on a site; return the deployment's id."""
    file = folder / "ensemble.yaml"
    file.write_text(SERVICE)
    return str(site.json("deploy", "-f", str(file), "--wait", timeout_s=200)["id"])


def test_no_traffic_leaves_the_namespaces(testbed):
    one = testbed.sites[0]
    script = (
        "import socket\n"
        "for address in ('192.0.2.1', '1.1.1.1'):\n"
        "    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as link:\n"
        "        try: link.connect((address, 9)); print('a way')\n"
        "        except OSError as error: print(error.strerror)\n"
    )
    assert set(one.within("python3", "-c", script).split("\n")[:2]) == {"Network is unreachable"}


def test_missing_prerequisite_is_named():
    require("root")
    script = (
        "import os\n"
        "from dmsweb.testbed import bed\n"
        "os.setgid(65534); os.setuid(65534); bed.PATH = '/nowhere'; bed.engine.PATH = '/nowhere'\n"
        "from capabilities.rules.refusal import Refusal\n"
        "try: bed.require_prerequisites(engines=True)\n"
        "except Refusal as refusal: print(refusal.detail, [reason.hint for reason in refusal.reasons])\n"
    )
    done = subprocess.run(
        [str(ROOT / ".venv/bin/python"), "-c", script], capture_output=True, text=True, cwd=ROOT
    )
    for word in (
        "root",
        "ip is not",
        "nsenter is not",
        "dockerd is not",
        "--no-docker",
        "apt-get install iproute2",
    ):
        assert word in done.stdout, done.stderr


def test_down_removes_all_traces_of_the_testbed(tmp_path):
    with create_testbed() as bed:
        beside = bed.folder / "mine"
        bed.folder.mkdir()
        beside.write_text("not of the test-bed")
        bed.up("--nodes", "1")
        deployed(bed.sites[0], tmp_path)
        assert _traces(bed) != []
        assert bed.cli("down") == {"removed": True}
        assert traces(bed) == []
        assert [path.name for path in bed.folder.iterdir()] == ["mine"]
        assert bed.cli("down") == {"removed": False}


def traces(bed: Bed) -> list[str]:
    """Return everything of a test-bed that this machine still has: the kernel may take a moment."""
    for _ in range(20):
        found = _traces(bed)
        if not found:
            break
        time.sleep(0.1)
    return found


def _traces(bed: Bed) -> list[str]:
    plan = bed.plan
    mark = plan.prefix
    found = [str(path) for path in Path("/run/netns").glob(f"{mark}*")]
    found += [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if mark in line]
    found += [name for name in [plan.link] if Path("/sys/class/net", name).exists()]
    found += [str(path) for path in Path("/sys/fs/cgroup").glob(f"*/{mark}*")]
    found += [str(path) for path in [plan.run, *bed.folder.glob(f"{mark}*")] if path.exists()]
    for pid in _processes():
        try:
            text = Path(f"/proc/{pid}/cmdline").read_bytes() + Path(f"/proc/{pid}/environ").read_bytes()
        except OSError:
            continue
        if mark.encode() in text:
            found.append(f"process {pid}: {text[:200]!r}")
    return found


def _processes() -> list[int]:
    return [
        int(path.name)
        for path in Path("/proc").iterdir()
        if path.name.isdigit() and int(path.name) != os.getpid()
    ]
