"""The workers app: gives the lower packages their ports to the outside."""

from django.apps import AppConfig


class WorkersConfig(AppConfig):
    """Registers transports, probe, logs, terminals, connections, volumes and container names when Django starts."""

    name = "workers"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register the ports of `node` and `deployments`."""
        from django.conf import settings

        from deployments.access.worker_interfaces import WORKER_INTERFACES
        from node.outside import OUTSIDE as NODE
        from node.selectors import has_onboarded_gpus
        from workers.executors.registry import container_name
        from workers.images.tags import digest_of, image_id_of
        from workers.p2p.control import SOCKET
        from workers.probes import MachineProbe
        from workers.probes.network import address_of, is_shared_folder
        from workers.probes.ports import port_holder, site_ports
        from workers.remote.results import AllocationResults
        from workers.storage.backup.access import repository_open
        from workers.storage.backup.volumes.restoring import entries_in
        from workers.storage.dataset.store import original_of
        from workers.storage.files.git import fetched
        from workers.storage.files.store import Store
        from workers.storage.site.access import storage_try
        from workers.storage.site.templates import StoredTemplates
        from workers.storage.volume.folders import volume_names
        from workers.streams.connection.source import AllocationConnections
        from workers.streams.log.source import AllocationLogs
        from workers.streams.terminals import AllocationTerminals
        from workers.transport.https import Https
        from workers.transport.libp2p import Libp2p
        from workers.transport.local import Local

        libp2p = Libp2p(settings.DMS_HOME.socket(SOCKET))
        NODE.transports = {"local": Local(), "https": Https(), "libp2p": libp2p}
        NODE.network = libp2p
        NODE.probe = MachineProbe(settings.DMS_HOME.path("work"), has_onboarded_gpus)
        NODE.site_ports, NODE.port_holder = site_ports, port_holder
        NODE.repository_open, NODE.storage_try = repository_open, storage_try
        NODE.is_shared_folder, NODE.address_of = is_shared_folder, address_of
        WORKER_INTERFACES.logs = AllocationLogs()
        WORKER_INTERFACES.container_name = container_name
        WORKER_INTERFACES.terminals = AllocationTerminals()
        WORKER_INTERFACES.connections = AllocationConnections()
        WORKER_INTERFACES.results = AllocationResults()
        WORKER_INTERFACES.templates = StoredTemplates()
        WORKER_INTERFACES.original = original_of
        WORKER_INTERFACES.files = lambda did: Store.of(settings.DMS_HOME.root, did)
        WORKER_INTERFACES.repository = lambda did, named: fetched(
            Store.of(settings.DMS_HOME.root, did), named
        )
        WORKER_INTERFACES.backed_up = entries_in
        WORKER_INTERFACES.digest, WORKER_INTERFACES.image_id = digest_of, image_id_of
        WORKER_INTERFACES.volumes = lambda did: volume_names(settings.DMS_HOME.root, did)
