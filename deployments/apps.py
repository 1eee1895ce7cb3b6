"""The deployments app."""

from django.apps import AppConfig
from django.db.models.signals import pre_delete

lazy from capabilities.rules.statements import register_statements
lazy from deployments.engine.freed_resources import on_resources_freed
lazy from deployments.monitoring import tracing
lazy from deployments.monitoring.metrics import collect_deployment_metrics
lazy from deployments.needs.commands import register_watches
lazy from deployments.placement.consent.services import accept_site
lazy from deployments.remote.goodbye.services import advance_deployments_on_site
lazy from deployments.remote.services.routing import resolve_allocation_inbox, resolve_ensemble_inbox
lazy from deployments.storage.results.release import remember_former_addresses
lazy from node.actors.registry import load_behaviors
lazy from node.actors.rules.inboxes import ROUTES
lazy from node.machine.signals import capacity_freed
lazy from node.models import Peer
lazy from node.peers.signals import agreement_ended_there, agreement_made
lazy from node.status.metrics import SOURCES


class DeploymentsConfig(AppConfig):
    """Registers behaviors, metrics, inboxes and signals of deployments when Django starts."""

    name = "deployments"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register everything that this package adds to lower packages."""
        register_statements("deployments.statements")
        load_behaviors("deployments")
        register_watches()
        tracing.register_tracing()
        if collect_deployment_metrics not in SOURCES:
            SOURCES.append(collect_deployment_metrics)
        ROUTES.extend(
            route for route in (resolve_allocation_inbox, resolve_ensemble_inbox) if route not in ROUTES
        )
        capacity_freed.connect(on_resources_freed, dispatch_uid="deployments.on_freed")
        agreement_made.connect(accept_site, dispatch_uid="deployments.on_agreement_made")
        agreement_ended_there.connect(
            advance_deployments_on_site, dispatch_uid="deployments.on_agreement_ended"
        )
        pre_delete.connect(remember_former_addresses, sender=Peer, dispatch_uid="deployments.on_peer_deleted")
