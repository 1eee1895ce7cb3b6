"""The workers app: gives the lower packages their ports to the outside."""

from typing import cast

from django.apps import AppConfig
lazy from django.conf import settings

lazy from deployments.access.worker_interfaces import WORKER_INTERFACES
lazy from node.outside import OUTSIDE as NODE
lazy from node.selectors import has_onboarded_gpus
lazy from workers.executors.registry import resolve_container_name
lazy from workers.images.tags import find_local_image_id, resolve_tag_digest
lazy from workers.iroh import control as iroh_control
lazy from workers.p2p.control import SOCKET
lazy from workers.probes import MachineProbe
lazy from workers.probes.network import is_shared_folder, resolve_host_address
lazy from workers.probes.ports import describe_port_holder, list_site_ports
lazy from workers.remote.results import AllocationResults
lazy from workers.storage.backup.access import ensure_repository
lazy from workers.storage.backup.volumes.restore import list_snapshot_folder
lazy from workers.storage.dataset.store import require_original_store
lazy from workers.storage.files.git import fetch_git_commit
lazy from workers.storage.files.store import BundleStore
lazy from workers.storage.results.browsing import find_offline_results
lazy from workers.storage.results.snapshots import SiteSnapshots
lazy from workers.storage.site.access import verify_storage_access
lazy from workers.storage.site.templates import StoredTemplates
lazy from workers.storage.volume.folders import list_owner_volume_names
lazy from workers.streams.connection.source import AllocationConnections
lazy from workers.streams.log.source import AllocationLogs
lazy from workers.streams.terminals import AllocationTerminals
lazy from workers.transport.https import HttpsTransport
lazy from workers.transport.iroh import IrohTransport
lazy from workers.transport.libp2p import Libp2pTransport
lazy from workers.transport.local import LocalTransport


class WorkersConfig(AppConfig):
    """Registers transports, probe, logs, terminals, connections, volumes and container names when Django starts."""

    name = "workers"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register the ports of `node` and `deployments`."""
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
