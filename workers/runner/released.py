"""The Python name that the manual of an earlier release gives for a start. See `capabilities.moved`."""

from __future__ import annotations

from deployments.lifecycle.allocation.services.wakeups import wake_nodes
from deployments.models import Allocation


def allocation_start(allocation_id: str) -> None:
    """Have the node of an allocation start it, if that is due."""
    wake_nodes(Allocation.objects.filter(pk=allocation_id, node__site="").values_list("node", "deployment"))
