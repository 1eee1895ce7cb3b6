"""A site whose own node takes work."""

import pytest

from node.models import Node, Onboarding
from tests.support.deployments.factories import GIB
from tests.support.node.messaging import LocalSite


@pytest.fixture
def site(db: None, here: LocalSite) -> LocalSite:
    Onboarding.objects.create(node=here.node, cpu_centicores=200, ram_bytes=8 * GIB, disk_bytes=50 * GIB)
    Node.objects.update(executors={name: {"available": True} for name in ("docker", "process")})
    here.node.refresh_from_db()
    return here
