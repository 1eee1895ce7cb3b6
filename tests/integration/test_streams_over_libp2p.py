"""Terminals, ports, files and copies of volumes between two sites that only libp2p connects."""

from __future__ import annotations

import hashlib
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.live.forwarding import exchange_data, forward_port
from tests.support.live.ssh import (
    Computer,
    build_ssh_tools_image,
    check_commands,
    check_file_copies,
    check_port_forwards,
    check_rsync_and_git,
    check_stop_is_explained,
    list_processes,
)
from tests.support.multisite.deployments import WEB, deploy, get_peer_id, get_placement, write_ensemble
from tests.support.multisite.volumes import list_volume_folders
from tests.support.services import wait_for
from tests.support.testbed import Bed, create_testbed
from tests.support.trees import MIB

pytestmark = [pytest.mark.xdist_group("testbed-tunnels"), pytest.mark.timeout(600)]
BLOB = random.Random(54).randbytes(6 * MIB)


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    with create_testbed("--nodes", "2", "--transport", "libp2p") as found:
        yield found


@pytest.fixture(scope="module")
def echo(bed: Bed, tmp_path_factory: pytest.TempPathFactory) -> str:
    """A service of the first site on the second. It sends back what it gets, and has a volume."""
    home, provider = bed.sites
    assert all("/p2p/" in address for address in home.read("/peers/")["items"][0]["addresses"])
    service = WEB | {
        "execution": WEB["execution"] | {"cmd": ["nc", "-ll", "-p", "7000", "-e", "cat"]},
        "resources": WEB["resources"] | {"cpu": {"cores": 0.5}},
        "volume": [{"type": "local", "src": "kept", "mount_destination": "/kept"}],
    }
    node = {"allocations": ["echo"], "peer": get_peer_id(provider)}
    tree = {"version": "V1", "allocations": {"echo": service}, "nodes": {"n": node}}
    return deploy(home, write_ensemble(tmp_path_factory.mktemp("echo"), tree))["id"]


def test_exec_passes_stdin_and_returns_stdout_stderr_and_exit_code(bed: Bed, echo: str) -> None:
    done = bed.sites[0].cli("exec", echo, "--", "sh", "-c", "cat; echo b >&2; exit 7", stdin="a", check=False)
    assert (done.stdout, done.stderr.strip(), done.returncode) == ("a", "b", 7)


def test_forwarded_port_echoes_bytes_unchanged(bed: Bed, echo: str) -> None:
    with forward_port(bed.sites[0], echo, "0:7000") as (port, _):
        assert exchange_data(port, BLOB) == BLOB
        assert [exchange_data(port, b"%d" % number) for number in range(120)] == [
            b"%d" % n for n in range(120)
        ]


def test_ssh_scp_sftp_and_forwards_work(bed: Bed, echo: str, tmp_path: Path) -> None:
    computer = Computer.of(bed.sites[0], tmp_path)
    for works in (check_commands, check_file_copies, check_port_forwards):
        works(computer, f"{echo[:12]}.dms")


def test_ssh_background_job_survives_until_revocation_and_a_stop_is_explained(
    bed: Bed, tmp_path: Path
) -> None:
    home, provider = bed.sites
    node = {"allocations": ["web"], "peer": get_peer_id(provider)}
    tree = {"version": "V1", "allocations": {"web": WEB}, "nodes": {"n": node}}
    deployment = deploy(home, write_ensemble(tmp_path, tree))["id"]
    home.cli("people", "add", "gus", "--role", "deployer")
    home.cli("share", deployment, "gus", "--may", "use")
    guest = Computer.of(home, tmp_path)
    guest.environment |= {"DMS_URL": home.url, "DMS_TOKEN": home.json("people", "token", "gus")["token"]}
    line = "n=700; sleep ${n}2 & trap '' HUP; echo in; sleep ${n}1"
    with guest.started("ssh", f"{deployment[:12]}.dms", line) as session:
        assert session.stdout.readline() == b"in\n"
    wait_for(lambda: "sleep 7002" not in list_processes(home, deployment), what="the hangup", timeout_s=60)
    assert "sleep 7001" in list_processes(home, deployment)
    home.cli("share", deployment, "gus", "--stop")
    wait_for(lambda: "sleep 7001" not in list_processes(home, deployment), what="the kill", timeout_s=60)
    check_stop_is_explained(home, Computer.of(home, tmp_path), deployment)


def test_rsync_and_git_work_with_debians_programs(bed: Bed, tmp_path: Path) -> None:
    home, provider = bed.sites
    (tmp_path / "image").mkdir()
    with build_ssh_tools_image(tmp_path / "image", "dms-test/workbench-far:1") as tag:
        saved = subprocess.run(["docker", "save", tag], capture_output=True, check=True).stdout
    subprocess.run(["docker", "-H", provider.docker, "load"], input=saved, capture_output=True, check=True)
    execution = {"type": "docker", "image": tag, "pull_policy": "never", "cmd": ["sleep", "600"]}
    node = {"allocations": ["bench"], "peer": get_peer_id(provider)}
    tree = {"version": "V1", "allocations": {"bench": WEB | {"execution": execution}}, "nodes": {"n": node}}
    key = deploy(home, write_ensemble(tmp_path, tree), "--name", "bench")["id"]
    check_rsync_and_git(Computer.of(home, tmp_path), "bench.dms")
    home.cli("stop", key, "--wait")


def test_folder_is_synced_to_a_remote_volume_and_back(bed: Bed, echo: str, tmp_path: Path) -> None:
    (tmp_path / "there").mkdir()
    (tmp_path / "there/blob").write_bytes(BLOB)
    bed.sites[0].cli("volumes", "sync", str(tmp_path / "there"), "kept:/synced")
    assert (list_volume_folders(bed.sites[1], "kept")[0] / "synced/blob").read_bytes() == BLOB
    bed.sites[0].cli("volumes", "sync", "kept:/synced", str(tmp_path / "back"))
    assert (tmp_path / "back/blob").read_bytes() == BLOB


def test_remote_file_moves_to_the_local_site_with_its_volume(bed: Bed, echo: str, tmp_path: Path) -> None:
    home = bed.sites[0]
    (tmp_path / "blob").write_bytes(BLOB)
    home.cli("cp", str(tmp_path / "blob"), f"{echo}:/kept/blob")
    assert home.cli("exec", echo, "--", "md5sum", "/kept/blob").stdout[:32] == hashlib.md5(BLOB).hexdigest()
    home.cli("move", echo, "--to", get_peer_id(home), "--wait", timeout_s=300)
    assert get_placement(home, echo) == {"n": get_peer_id(home)}
    assert (list_volume_folders(home, "kept")[0] / "blob").read_bytes() == BLOB
    wait_for(
        lambda: not list_volume_folders(bed.sites[1], "kept"), what="the end of the old copy", timeout_s=60
    )


def test_no_site_logged_a_traceback(bed: Bed) -> None:
    for site in bed.sites:
        for log in (site.home / "log").glob("*.log"):
            assert "Traceback" not in log.read_text(errors="replace"), log
