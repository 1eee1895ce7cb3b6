"""Measures the results and logs that the work of guests has stored on this machine, for the ledger."""

from django.db.models import Max

from capabilities.models import Identity
from deployments.allocations.services.kept_containers import list_startable_deployments
from deployments.models import Deployment
from deployments.results.retention import list_versions_to_keep
from node.machines.services.disk_usage import delete_guest_output_rows, record_guest_output
from node.models import GuestOutput, Node
from workers.logs.storage import get_logs_root
from workers.volumes.folders import measure_folder_bytes


def measure_guest_output(node: Node, deployment_id: str, owner_id: int) -> None:
    """Record the size of what one deployment of a guest has stored."""
    versions = list_versions_to_keep(list_startable_deployments()).filter(
        allocation__deployment=deployment_id, allocation__node=node
    )
    # The versions of one allocation share most of their chunks.
    sizes = versions.order_by().values_list("allocation__name").annotate(Max("size_bytes"))
    record_guest_output(
        node,
        deployment_id,
        owner_id,
        results_bytes=sum(size for _, size in sizes),
        log_bytes=measure_folder_bytes(get_logs_root() / deployment_id),
    )


def measure_all_guest_outputs(node: Node) -> None:
    """Bring all rows of a node up to date. The retention removes files, and earlier releases wrote no rows."""
    forget_removed_guest_outputs(node)
    guests = Deployment.objects.filter(owner__kind__in=Identity.GUEST_KINDS)
    for deployment_id, owner_id in list(guests.values_list("pk", "owner")):
        if (get_logs_root() / deployment_id).is_dir():
            measure_guest_output(node, deployment_id, owner_id)


def forget_removed_guest_outputs(node: Node) -> None:
    """Delete the rows of deployments whose folder is gone."""
    rows = GuestOutput.objects.filter(node=node)
    removed_ids = [
        deployment_id
        for deployment_id in rows.values_list("deployment_id", flat=True)
        if not (get_logs_root() / deployment_id).is_dir()
    ]
    if removed_ids:
        delete_guest_output_rows(rows.filter(deployment_id__in=removed_ids))
