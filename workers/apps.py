"""The workers app: gives the lower packages their ports to the outside."""

from typing import cast

from django.apps import AppConfig


class WorkersConfig(AppConfig):
    """Registers transports, probe, logs, terminals, connections, volumes and container names when Django starts."""

    name = "workers"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register the ports of `node` and `deployments`."""
        from django.conf import settings

        from deployments.worker_interfaces import WORKER_INTERFACES
        from node.outside import OUTSIDE as NODE
        from node.selectors import has_onboarded_gpus
        from workers.addresses.source import AllocationConnections
        from workers.backups.access import ensure_repository
        from workers.backups.restore import list_snapshot_folder
        from workers.datasets.store import require_original_store
        from workers.exec.terminals import AllocationTerminals
        from workers.executors.registry import resolve_container_name
        from workers.images.tags import find_local_image_id, resolve_tag_digest
        from workers.iroh import control as iroh_control
        from workers.logs.source import AllocationLogs
        from workers.p2p.control import SOCKET
        from workers.probes import MachineProbe
        from workers.probes.network import is_shared_folder, resolve_host_address
        from workers.probes.ports import describe_port_holder, list_site_ports
        from workers.results.browsing import find_offline_results
        from workers.results.remote import AllocationResults
        from workers.results.snapshots import SiteSnapshots
        from workers.storage.access import verify_storage_access
        from workers.storage.templates import StoredTemplates
        from workers.transport.https import HttpsTransport
        from workers.transport.iroh import IrohTransport
        from workers.transport.libp2p import Libp2pTransport
        from workers.transport.local import LocalTransport
        from workers.uploads.git import fetch_git_commit
        from workers.uploads.store import BundleStore
        from workers.volumes.folders import list_owner_volume_names

        libp2p = Libp2pTransport(settings.DMS_HOME.get_socket_path(SOCKET))
        endpoint = iroh_control.EndpointClient(settings.DMS_HOME.get_socket_path(iroh_control.SOCKET))
        NODE.transports = {
            "local": LocalTransport(),
            "https": HttpsTransport(),
            "iroh": IrohTransport(endpoint),
            "libp2p": libp2p,
        }
        NODE.network, NODE.endpoint = libp2p, endpoint
        NODE.probe = MachineProbe(settings.DMS_HOME.path("work"), has_onboarded_gpus)
        NODE.site_ports, NODE.port_holder = list_site_ports, describe_port_holder
        NODE.repository_open, NODE.storage_try = ensure_repository, verify_storage_access
        NODE.is_shared_folder, NODE.address_of = is_shared_folder, resolve_host_address
        WORKER_INTERFACES.logs = AllocationLogs()
        WORKER_INTERFACES.container_name = resolve_container_name
        WORKER_INTERFACES.terminals = AllocationTerminals()
        WORKER_INTERFACES.connections = AllocationConnections()
        WORKER_INTERFACES.results = AllocationResults()
        WORKER_INTERFACES.snapshots = SiteSnapshots()
        WORKER_INTERFACES.offline_results = find_offline_results
        WORKER_INTERFACES.templates = StoredTemplates()
        WORKER_INTERFACES.original = require_original_store
        WORKER_INTERFACES.files = lambda did: BundleStore.for_owner(settings.DMS_HOME.root, did)
        WORKER_INTERFACES.repository = lambda store, named: fetch_git_commit(cast(BundleStore, store), named)
        WORKER_INTERFACES.backed_up = list_snapshot_folder
        WORKER_INTERFACES.digest, WORKER_INTERFACES.image_id = resolve_tag_digest, find_local_image_id
        WORKER_INTERFACES.volumes = lambda did: list_owner_volume_names(settings.DMS_HOME.root, did)
