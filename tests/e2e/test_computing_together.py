"""Groups run the real PyTorch, from its template, and the real MPICH over two sites, of which one is behind NAT."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from deployments.spec.template.library import load_templates
from deployments.spec.template.rules import render_template
from tests.support.apps.science import PYTORCH
from tests.support.multisite.deployments import get_peer_id, get_placement, get_status
from tests.support.programs import PATIENCE_S, build_image, install, write_script
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed, create_testbed

pytestmark = pytest.mark.timeout(2400)

# Each rank has other numbers, and they fill thousands of packets.
TOTAL = """import torch
import torch.distributed as group
group.init_process_group("gloo")
rank = group.get_rank()
numbers = torch.arange(1_000_000) * (rank + 1)
group.all_reduce(numbers)
with open("/results/total.txt", "w") as file:
    print(rank, group.get_world_size(), numbers.sum().item(), file=file)
group.destroy_process_group()
"""
PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"
MPI_IMAGE = f"""COPY prefix /usr/local
COPY listen rsh total.py /usr/local/bin/
ENV PYTHONPATH=/usr/local/lib/{PYTHON}/site-packages MPI4PY_LIBMPI=/usr/local/lib/libmpi.so.12
"""
# These two take the place of sshd and ssh: one runs the command that the other sends.
LISTEN = """#!/bin/python3
import socket, subprocess, sys
connection, _ = socket.create_server(("", 2222)).accept()
sys.exit(subprocess.call(connection.makefile().readline(), shell=True))
"""
RSH = """#!/bin/python3
import socket, sys, time
while True:
    try:
        connection = socket.create_connection((sys.argv[1], 2222), timeout=5)
        break
    except OSError:
        time.sleep(0.5)
connection.settimeout(None)
connection.sendall(" ".join(sys.argv[2:]).encode() + b"\\n")
connection.recv(1)
"""
MPI_TOTAL = """from mpi4py import MPI
world = MPI.COMM_WORLD
found = world.allreduce([(world.rank, MPI.Get_processor_name())])
if world.rank == 0:
    print(found)
"""
MPI_PROJECT = """
name: mpi
services:
  rank:
    image: dms-test/mpi:1
    command:
      - sh
      - -c
      - >-
        [ $$DMS_RANK = 0 ] || exec listen;
        exec mpiexec -launcher rsh -launcher-exec /usr/local/bin/rsh -hosts $$DMS_GROUP_HOSTS
        -n $$DMS_GROUP_SIZE python3 /usr/local/bin/total.py
    scale: 2
    x-dms: {spread: true, group: true}
"""


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    with create_testbed("--nodes", "2", "--nat", "site2") as found:
        yield found


def on_both(bed: Bed, tag: str, folder: Path, dockerfile: str) -> None:
    """Build an image, and give it to the engines of both sites."""
    saved = folder.with_suffix(".tar")
    with build_image(tag, folder, dockerfile):
        subprocess.run(["docker", "save", "--output", saved, tag], check=True, timeout=PATIENCE_S)
    for site in bed.sites:
        load = ["docker", "--host", site.docker, "load", "--input", str(saved)]
        subprocess.run(load, check=True, timeout=PATIENCE_S)
        site.cli("machines", "allow", "images", tag)
    saved.unlink()


def completed(bed: Bed, file: Path, service: str) -> str:
    """Deploy a group of two, and return its id once it has completed on both sites."""
    one = bed.sites[0]
    key: str = one.json("deploy", "-f", str(file))["id"]
    ending = ("Completed", "Failed")
    with suppress(AssertionError):  # the logs say more
        wait_for(lambda: get_status(one, key) in ending, what="its end", timeout_s=400)
    logs = (one.cli("logs", key, f"{service}-{number}", check=False) for number in (1, 2))
    assert get_status(one, key) == "Completed", "".join(done.stdout + done.stderr for done in logs)
    assert set(get_placement(one, key).values()) == set(map(get_peer_id, bed.sites))
    return key


def check_mpi_gather(bed: Bed, tmp_path: Path) -> None:
    folder, file = tmp_path / "image", tmp_path / "compose.yaml"
    pip = (sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--ignore-installed")
    install(folder, *pip, "--prefix", "prefix", "mpich==5.0.2", "mpi4py==4.1.2")
    for name, text in {"listen": LISTEN, "rsh": RSH, "total.py": MPI_TOTAL}.items():
        write_script(folder / name, text)
    on_both(bed, "dms-test/mpi:1", folder, MPI_IMAGE)
    file.write_text(MPI_PROJECT)
    key = completed(bed, file, "rank")
    assert "[(0, 'rank-1'), (1, 'rank-2')]" in bed.sites[0].cli("logs", key, "rank-1").stdout


def check_torchrun_sum(bed: Bed, tmp_path: Path) -> None:
    one, file = bed.sites[0], tmp_path / "training.yaml"
    (tag,) = {replace(PYTORCH, files={"/workspace/total.py": TOTAL}).build(site.docker) for site in bed.sites}
    for site in bed.sites:
        site.cli("machines", "allow", "images", tag)
    template = load_templates(tmp_path / "templates")["torchrun"]
    values = template.defaults | {
        "image": tag,
        "command": "total.py",
        "cores": "0.9",
        "ram": "1",
        "disk": "1",
        "gpus": "0",
    }
    file.write_text(render_template(template, values))

    key = completed(bed, file, "train")
    for rank in range(2):
        one.cli("cp", f"{key}/train-{rank + 1}:/results/total.txt", str(tmp_path))
        assert (tmp_path / "total.txt").read_text() == f"{rank} 2 {(1 + 2) * sum(range(1_000_000))}\n"


@pytest.mark.parametrize("check", rotate([check_mpi_gather, check_torchrun_sum], 1, others=pytest.mark.soak))
def test_group_computes_across_both_sites(
    bed: Bed, tmp_path: Path, check: Callable[[Bed, Path], None]
) -> None:
    check(bed, tmp_path)
