"""The template for `torchrun` runs the real PyTorch over two sites, of which one is behind NAT."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from deployments.template.library import templates
from deployments.template.rules import fill
from tests.e2e.test_template_programs import TORCH, script
from tests.integration.test_across import peer_of, status, where
from tests.support.programs import PATIENCE_S, from_pypi, image
from tests.support.services import wait_for
from tests.support.testbed import Bed, made

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

TAG = "dms-test/torchrun:1"
IMAGE = """COPY packages /opt/packages
COPY torchrun /usr/local/bin/
COPY total.py /workspace/
ENV PYTHONPATH=/opt/packages
WORKDIR /workspace
"""
TORCHRUN = '#!/bin/sh\nexec python3 -m torch.distributed.run "$@"\n'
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


@pytest.fixture
def bed(tmp_path: Path) -> Iterator[Bed]:
    """Two sites whose engines have the image."""
    folder, saved = tmp_path / "image", tmp_path / "image.tar"
    from_pypi(folder / "packages", TORCH, "numpy")
    script(folder / "torchrun", TORCHRUN)
    (folder / "total.py").write_text(TOTAL)
    with image(TAG, folder, IMAGE):
        subprocess.run(["docker", "save", "--output", saved, TAG], check=True, timeout=PATIENCE_S)
    with made("--nodes", "2", "--nat", "site2") as found:
        for site in found.sites:
            load = ["docker", "--host", site.docker, "load", "--input", str(saved)]
            subprocess.run(load, check=True, timeout=PATIENCE_S)
        saved.unlink()
        yield found


def test_an_all_reduce_over_two_sites_gives_the_right_sum(bed: Bed, tmp_path: Path) -> None:
    one, file = bed.sites[0], tmp_path / "training.yaml"
    template = templates(tmp_path / "templates")["torchrun"]
    values = template.defaults | {
        "image": TAG,
        "command": "total.py",
        "cores": "0.9",
        "ram": "1",
        "disk": "1",
        "gpus": "0",
    }
    file.write_text(fill(template, values))

    key = one.json("deploy", "-f", str(file))["id"]
    wait_for(lambda: status(one, key) in ("Completed", "Failed"), what="the training", timeout_s=600)

    assert status(one, key) == "Completed", [
        one.cli("logs", key, name).stdout for name in ("train-1", "train-2")
    ]
    assert set(where(one, key).values()) == set(map(peer_of, bed.sites))
    for rank in range(2):
        one.cli("cp", f"{key}/train-{rank + 1}:/results/total.txt", str(tmp_path))
        assert (tmp_path / "total.txt").read_text() == f"{rank} 2 {(1 + 2) * sum(range(1_000_000))}\n"
