"""The site as a service: installed on two machines with one command each, upgraded, and removed again."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dmsweb.testbed import release
from tests.support.live.service import SERVICE, get_only_container
from tests.support.machine import Machine, boot_machines
from tests.support.releases import V0_1
from tests.support.require import ROOT, require
from tests.support.rotation import rotate
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(900)
VERSION = "capabilities/rules/version.py"
BROKEN = """from django.db import migrations


def fail(*_):
    raise ValueError("this migration is broken")


class Migration(migrations.Migration):
    dependencies = [("node", "{last}")]
    operations = [migrations.RunPython(fail)]
"""
INSTALLED = (
    "/var/lib/dms/key",
    "/opt/dms/releases",
    "/etc/dms",
    "/etc/systemd/system/dms.service",
    "/usr/local/bin/dms",
)
# A service as the documentation of the first release describes it.
BY_HAND = """[Service]
User=dms
Environment=DMS_HOME=/var/lib/dms PYTHONPATH={code} DMS_P2P=off
ExecStart={python} -P -m dmsweb.launch.supervisor --port 8765
Restart=on-failure
KillMode=mixed
Delegate=yes
UMask=0077
"""


# Begins an installation, and sends it a signal while it copies the rows.
INTERRUPTED = """
PYTHONDONTWRITEBYTECODE= "$@" 2>/tmp/said & pid=$!
until grep -q "moving the data" /tmp/said; do kill -0 $pid || exit 1; sleep 0.1; done
sleep 1
kill -$SIGNAL $pid
wait $pid
cat /tmp/said
"""


def source(machine: Machine, *arguments: str, check: bool = True) -> Any:
    """Run the command of the checkout, as somebody does who installs from it."""
    return machine.run("env", "PYTHONDONTWRITEBYTECODE=", str(ROOT / "dms"), *arguments, check=check)


class Lab:
    """Two machines of one site, and commands on them."""

    def __init__(self, first: Machine, second: Machine) -> None:
        self.first, self.second = first, second

    def dms(self, *arguments: str) -> Any:
        """Run the installed command at the host node, and return its document."""
        return json.loads(self.first.run("dms", *arguments, "--json").stdout)

    def nodes(self) -> dict[str, dict[str, Any]]:
        """Return the site's nodes by name."""
        return {node["name"]: node for node in self.dms("get", "nodes")["items"]}

    def containers(self) -> set[str]:
        """Return the id of the one container of each machine."""
        return {get_only_container(machine) for machine in (self.first, self.second)}


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The code of the first release, with its own Python and packages."""
    folder = tmp_path_factory.mktemp("released") / "code"
    release.unpack(V0_1, folder)
    for parent in folder.parents:
        if parent.stat().st_uid == os.getuid() and parent != Path("/"):
            parent.chmod(parent.stat().st_mode | 0o055)
    return folder


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """The site of the first machine, with the second one as its node, and a container on each."""
    require("root")
    with boot_machines(["alpha", "beta"]) as (first, second):
        found = Lab(first, second)
        for machine in (first, second):
            machine.run("systemctl", "start", "docker")
        answer = json.loads(source(first, "install", "--address", first.address, "--json").stdout)
        assert answer["url"] == f"https://{first.address}:8765"
        assert "/login/link/" in answer["login"]
        page = second.run("curl", "-sk", "--max-time", "60", answer["login"]).stdout
        assert "Log in with this link" in page
        link = found.dms("invite", "--worker", "--node", "beta")["Link"]
        joined = json.loads(source(second, "install", "--join", link, "--node", "beta", "--json").stdout)
        assert joined["node"] == "beta"
        yield found


def test_each_machine_runs_a_container_of_the_site(lab):
    for name, node in lab.nodes().items():
        lab.dms("onboard", "--node", name, "--cpu", "1", "--ram", "3GiB", "--disk", "1GiB", "--no-gpu")
        text = SERVICE.format(peer=node["peer_id"])
        lab.first.run("dms", "deploy", "-f", "-", "--name", f"on-{name}", "--wait", stdin=text)
    assert len(lab.containers()) == 2


def test_database_has_the_same_cpu_weight_as_the_site(lab):
    """With less, a site that starts on a busy machine starves its database, and its connections time out."""
    show = ("systemctl", "show", "--value", "--property", "CPUWeight")
    weights = lab.first.run(*show, "dms.service", "system-postgresql.slice").stdout.split()
    assert weights == ["2000", "2000"]


def _change(machine: Machine, file: str, text: str) -> None:
    machine.run("sh", "-c", f"cat >> '{ROOT / file}'", stdin=text)


def test_an_upgrade_reaches_both_machines_and_keeps_the_containers(lab):
    before, release = lab.containers(), lab.nodes()["beta"]["release"]
    _change(lab.first, VERSION, "\nNEXT = True\n")
    source(lab.first, "upgrade")
    wait_for(
        lambda: (node := lab.nodes()["beta"])["release"] != release and node["state"] == "ready",
        timeout_s=400,
        what="the second machine on the new release",
    )
    assert len({node["release"] for node in lab.nodes().values()}) == 1
    assert lab.containers() == before
    for machine in (lab.first, lab.second):
        # Root runs this code, so the service's user must not be able to change it.
        assert machine.run("find", "-L", "/opt/dms", "-not", "-user", "root", "-print", "-quit").stdout == ""
        write = ("runuser", "-u", "dms", "--", "find", "/opt/dms", "-writable", "-not", "-type", "l")
        assert machine.run(*write).stdout == ""


@pytest.mark.parametrize(
    ("file", "text", "why"),
    rotate(
        [
            ("node/migrations/9999_broken.py", BROKEN, "this migration is broken"),
            (
                "workers/runtime/heartbeat.py",
                "\nraise ValueError('a broken worker')\n",
                "worker does not start",
            ),
        ],
        1,
        others=pytest.mark.soak,
    ),
    ids=["migration", "worker"],
)
def test_a_broken_release_leaves_the_old_one_running_with_its_data(lab, file, text, why):
    before = lab.containers(), lab.nodes(), [item["name"] for item in lab.dms("get", "deployments")["items"]]
    last = max(path.stem for path in (ROOT / "node" / "migrations").glob("0*.py"))
    kept = lab.first.run("cat", str(ROOT / file), check=False)
    _change(lab.first, file, text.replace("{last}", last))
    done = source(lab.first, "upgrade", check=False)
    if kept.returncode:
        lab.first.run("rm", str(ROOT / file))
    else:
        lab.first.run("sh", "-c", f"cat > '{ROOT / file}'", stdin=kept.stdout)
    assert done.returncode == 1
    assert why in done.stderr
    assert "runs as before" in done.stderr
    assert lab.containers() == before[0]
    assert {name: node["release"] for name, node in lab.nodes().items()} == {
        name: node["release"] for name, node in before[1].items()
    }
    assert [item["name"] for item in lab.dms("get", "deployments")["items"]] == before[2]


def test_upgrade_on_a_full_disk_changes_nothing(lab):
    release = lab.nodes()["alpha"]["release"]
    lab.first.run("sh", "-c", "mount -o remount,size=$(du -sm /opt/dms | cut -f1)m /opt/dms")
    _change(lab.first, VERSION, "\nAFTER = True\n")
    done = source(lab.first, "upgrade", check=False)
    lab.first.run("mount", "-o", "remount,size=4g", "/opt/dms")
    assert done.returncode == 1
    assert "No space left" in done.stderr
    assert lab.nodes()["alpha"]["release"] == release


def test_uninstall_removes_what_was_installed(lab):
    refused = source(lab.second, "uninstall", "--yes", check=False)
    assert refused.returncode == 1
    assert "cannot leave" in refused.stderr
    lab.dms("stop", "on-beta")
    wait_for(
        lambda: source(lab.second, "uninstall", "--yes", check=False).returncode == 0,
        timeout_s=200,
        what="the end",
    )
    assert lab.nodes()["beta"]["state"] == "offline"
    source(lab.first, "uninstall", "--purge", "--yes")
    for path in INSTALLED:
        assert lab.first.run("test", "-e", path, check=False).returncode, path
    assert lab.first.run("id", "dms", check=False).returncode
    assert not any(machine.run("docker", "ps", "-q").stdout for machine in (lab.first, lab.second))
    ask = ("runuser", "-u", "postgres", "--", "psql", "-Atc", "SELECT datname FROM pg_database")
    assert "dms" not in lab.first.run(*ask).stdout.split()


@pytest.fixture(scope="module")
def alone() -> Iterator[Machine]:
    """A machine with a Docker Engine, and no site yet."""
    require("root")
    with boot_machines(["gamma"]) as (machine,):
        machine.run("systemctl", "start", "docker")
        yield machine


def test_a_site_of_the_first_release_is_taken_over_with_its_container(alone, released):
    machine = alone
    machine.run(
        "useradd", "--system", "--user-group", "--groups", "docker", "--home-dir", "/var/lib/dms", "dms"
    )
    machine.run("chown", "dms:dms", "/var/lib/dms")
    unit = BY_HAND.format(code=released, python=release.get_python(released))
    machine.run("sh", "-c", "cat > /etc/systemd/system/dms.service; systemctl start dms", stdin=unit)

    def old(*arguments: str, **more: Any) -> Any:
        user = ("runuser", "-u", "dms", "--", "env", f"PYTHONPATH={released}", "DMS_HOME=/var/lib/dms")
        return machine.run(*user, release.get_python(released), "-P", "-m", "dmsweb.cli", *arguments, **more)

    wait_for(
        lambda: old("status", check=False).stdout.startswith("ready"), timeout_s=400, what="the old site"
    )
    old("onboard", "--cpu", "1", "--ram", "3GiB", "--disk", "1GiB", "--no-gpu")
    peer = json.loads(old("get", "nodes", "--json").stdout)["items"][0]["peer_id"]
    old("deploy", "-f", "-", "--name", "kept", "--wait", stdin=SERVICE.format(peer=peer))
    before = get_only_container(machine)
    source(machine, "install")
    assert get_only_container(machine) == before
    (kept,) = json.loads(machine.run("dms", "get", "deployments", "--json").stdout)["items"]
    assert (kept["name"], kept["status"]) == ("kept", "Running")


def _rows(machine: Machine) -> dict[str, Any]:
    """Return what people see of a site: its node, its deployments, who did what, and its accounts."""
    verbs = {"nodes": ("get", "nodes"), "deployments": ("get", "deployments"), "people": ("people", "list")}
    found = {
        name: json.loads(machine.run("dms", *verb, "--json").stdout)["items"] for name, verb in verbs.items()
    }
    return {
        name: [(item.get("did"), item["name"], item.get("created_at")) for item in items]
        for name, items in found.items()
    }


def test_adopted_site_migrates_to_postgresql_so_that_others_can_join(alone):
    install = (str(ROOT / "dms"), "install", "--address", alone.address)
    before, container = _rows(alone), get_only_container(alone)
    # Some machines have PostgreSQL's programs, but no cluster.
    alone.drop_databases()
    said = alone.run("env", "SIGNAL=TERM", "sh", "-c", INTERRUPTED, "sh", *install).stdout
    assert "interrupted; the service runs as before" in said
    assert _rows(alone) == before
    assert "DATABASE_URL" not in alone.run("cat", "/etc/dms/environment").stdout
    # Nothing can go back after this signal. The next attempt finds the data where it was.
    alone.run("env", "SIGNAL=KILL", "sh", "-c", INTERRUPTED, "sh", *install)
    source(alone, *install[1:])
    assert "DATABASE_URL" in alone.run("cat", "/etc/dms/environment").stdout
    assert _rows(alone) == before
    assert get_only_container(alone) == container
    assert alone.run("ls", "/var/lib/dms/db").stdout.split() == ["migrated.json", "postgresql"]
    assert alone.address in json.loads(source(alone, "install", "--json").stdout)["url"]


def test_install_without_root_or_systemd_says_what_is_missing():
    done = subprocess.run([ROOT / "dms", "install"], capture_output=True, text=True, env=dict(os.environ))
    assert done.returncode == 1
    assert "systemd" in done.stderr or "root" in done.stderr
    assert not Path("/etc/systemd/system/dms.service").exists()
