"""Test-beds: three real sites in namespaces, partitions that are felt, kills that are survived, and no traces left."""

import hashlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

import httpx
import pytest

from tests.support.require import require
from tests.support.services import wait_for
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


def ping(site: BedSite, other: BedSite) -> tuple[int, dict[str, object]]:
    done = site.cli("peers", "ping", other.did, "--json", check=False)
    return done.returncode, json.loads(done.stdout)


def rtt_ms(site: BedSite, other: BedSite) -> float:
    """Return the shortest of three connections' times, from namespace to namespace."""
    script = (
        "import socket, time\n"
        "for _ in range(3):\n"
        "    began = time.monotonic()\n"
        f"    socket.create_connection(('{other.address}', 8765), 10).close()\n"
        "    print((time.monotonic() - began) * 1000)\n"
    )
    return min(float(line) for line in site.within("python3", "-c", script).split())


def deployed(site: BedSite, folder: Path) -> str:
    """Run a container and a sandbox on a site; return the deployment's id."""
    file = folder / "ensemble.yaml"
    file.write_text(SERVICE)
    return str(site.json("deploy", "-f", str(file), "--wait", timeout_s=200)["id"])


def test_sites_know_each_other_and_are_reached_from_here(testbed):
    for site in testbed.sites:
        others = {other.did for other in testbed.sites} - {site.did}
        assert {peer["did"] for peer in site.ask("/dms/node/peers/list")["Peers"]} == others
        assert [node["name"] for node in site.read("/nodes/")["items"]] == [site.name]
    status = testbed.cli("status")
    assert [(site["state"], site["engine"]) for site in status["sites"]] == [("ready", True)] * 3


def test_partition_affects_only_its_sides_and_can_be_healed(testbed):
    one, two, three = testbed.sites
    told = testbed.cli("partition", "site1|site2,site3")
    assert told["cuts"] == [["site1", "site2"], ["site1", "site3"]]
    code, answer = ping(one, two)
    assert (code, answer["Error"] != "") == (1, True)
    two.greet(three)
    assert httpx.get(f"{one.url}/livez", timeout=60, trust_env=False).status_code == 200
    assert testbed.cli("partition", "site3|site2")["cuts"] == [["site2", "site3"]]
    one.greet(two)
    assert testbed.cli("heal")["cuts"] == []
    two.greet(three)


def test_a_slow_link_is_slow_both_ways_and_others_are_not(testbed):
    one, two, three = testbed.sites
    assert rtt_ms(one, two) < 100
    testbed.cli("slow", "site2-site1", "100")
    assert 200 <= rtt_ms(one, two) < 300
    assert 200 <= rtt_ms(two, one) < 300
    assert rtt_ms(one, three) < 100
    testbed.cli("slow", "site3", "60")
    assert 120 <= rtt_ms(two, three) < 220
    testbed.cli("partition", "site1|site2")
    testbed.cli("heal")
    assert rtt_ms(one, two) >= 200
    testbed.cli("slow", "site1-site2", "0")
    assert rtt_ms(one, two) < 100


def test_slow_link_transfers_bulk_data_intact(testbed):
    one, two, _ = testbed.sites
    testbed.cli("slow", "site1-site2", "20")
    file = two.home / "bulk"
    file.write_bytes(os.urandom(8 << 20))
    serve = f"from http.server import *; HTTPServer(('{two.address}', 9), SimpleHTTPRequestHandler).serve_forever()"
    through = ["nsenter", f"--net=/run/netns/{two.netns}", "--"]
    with subprocess.Popen(
        [*through, "python3", "-c", serve], cwd=two.home, stderr=subprocess.DEVNULL
    ) as server:
        try:
            fetch = (
                "import hashlib, urllib.request as u; "
                f"print(hashlib.sha256(u.urlopen('http://{two.address}:9/bulk', timeout=60).read()).hexdigest())"
            )
            wait_for(lambda: _connects(one, two.address, 9), what="the server")
            assert one.within("python3", "-c", fetch).strip() == hashlib.sha256(file.read_bytes()).hexdigest()
        finally:
            server.kill()
            file.unlink()


def _connects(site: BedSite, address: str, port: int) -> bool:
    script = f"import socket; print(socket.socket().connect_ex(('{address}', {port})))"
    return site.within("python3", "-c", script).strip() == "0"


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


def test_invalid_testbed_commands_are_refused_with_hints(testbed, tmp_path):
    for args, says in (
        (("up",), "a test-bed is up"),
        (("partition", "site1|site9"), "no site 'site9'"),
        (("slow", "site1-site1", "5"), "not a link"),
        (("kill", "site9"), "site site9 not found"),
    ):
        done = testbed.run(*args)
        assert (done.returncode, says in json.loads(done.stdout)["detail"]) == (1, True), args
    elsewhere = Bed(tmp_path / "none")
    assert elsewhere.cli("status") == {"sites": [], "workers": []}
    assert elsewhere.cli("down") == {"removed": False}
    done = elsewhere.run("heal")
    assert done.returncode == 1
    assert "testbed up" in json.loads(done.stdout)["hint"]
    assert testbed.run("up", "--nodes", "0").returncode == 2


def test_missing_prerequisite_is_named():
    require("root")
    script = (
        "import os\n"
        "from dmsweb.testbed import requirements\n"
        "os.setgid(65534); os.setuid(65534); requirements.PATH = '/nowhere'; requirements.engine.PATH = '/nowhere'\n"
        "from capabilities.rules.refusal import Refusal\n"
        "try: requirements.require_prerequisites(engines=True)\n"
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
    """Neither of a test-bed that works, with a container and a sandbox in it, nor of one whose `up` was killed."""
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
        beside.unlink()

        killed = subprocess.Popen(
            [str(ROOT / "dms"), "testbed", "up", "--nodes", "1"],
            env={**os.environ, "DMS_TESTBED": str(bed.folder)},
            stderr=subprocess.DEVNULL,
        )
        engine = bed.plan.run / "site1" / "docker.pid"
        wait_for(engine.exists, what="the first engine", timeout_s=60)
        killed.send_signal(signal.SIGKILL)
        killed.wait()
        assert bed.run("heal").returncode == 1
        assert bed.cli("down") == {"removed": True}
        assert traces(bed) == []
        assert not bed.folder.exists()


def test_failed_up_leaves_no_traces():
    with create_testbed() as bed:
        done = subprocess.run(
            [str(ROOT / "dms"), "testbed", "up", "--nodes", "1", "--no-docker", "--json"],
            env={**os.environ, "DMS_TESTBED": str(bed.folder), "DMS_READY_TIMEOUT_S": "0.01"},
            capture_output=True,
            text=True,
            timeout=200,
        )
        assert done.returncode == 1
        assert "does not start" in json.loads(done.stdout)["detail"]
        assert traces(bed) == []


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
