"""Fixtures shared by the tests against real parts."""

import functools
from collections.abc import Iterator

import pytest

from tests.integration.docker_builds import build
from tests.integration.docker_rig import machine_image, other, rig
from tests.integration.vm_rig import guest_files, vm_rig
from tests.support.multisite.deployments import is_idle
from tests.support.services import wait_for
from tests.support.testbed import Bed

__all__ = ["build", "guest_files", "machine_image", "other", "rig", "vm_rig"]


@pytest.fixture
def idle(testbed: Bed) -> Bed:
    """Three sites on which nothing runs, whatever a test before has left."""
    for site in testbed.sites:
        for row in site.read("/deployments/")["items"]:
            if row["status"] not in {"Completed", "Failed"} and not row.get("site"):
                site.cli("stop", row["id"], "--json", check=False)
    for site in testbed.sites:
        wait_for(functools.partial(is_idle, site), what=f"nothing to run on {site.name}", timeout_s=90)
    return testbed


@pytest.fixture
def public_ports(idle: Bed) -> Iterator[None]:
    """The second and third site open the ports of their guests."""
    for site in idle.sites[1:]:
        site.cli("machines", "allow", "public_ports")
    yield
    for site in idle.sites[1:]:
        site.cli("machines", "allow", "public_ports", "--withdraw")
