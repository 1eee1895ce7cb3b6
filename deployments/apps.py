"""The deployments app."""

from django.apps import AppConfig
from django.db.models.signals import pre_delete


class DeploymentsConfig(AppConfig):
    """Registers behaviors, metrics, inboxes and signals of deployments when Django starts."""

    name = "deployments"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register everything that this package adds to lower packages."""
        from capabilities.rules.statements import register_statements
        from deployments.consent.services import accept_site
        from deployments.engine.advance import on_resources_freed
        from deployments.guests.services import stop_guest_work
        from deployments.monitoring import tracing
        from deployments.monitoring.prometheus import collect_deployment_metrics
        from deployments.needs.commands import register_watches
        from deployments.remote.services.goodbye import end_work_with_site
        from deployments.remote.services.routing import resolve_allocation_inbox, resolve_ensemble_inbox
        from deployments.results.release import remember_former_addresses
        from node.actors.registry import load_behaviors
        from node.actors.rules.inboxes import ROUTES
        from node.guests.signals import guest_agreement_ended
        from node.machines.signals import capacity_freed
        from node.models import Peer
        from node.peers.signals import agreement_ended_there, agreement_made
        from node.status.metrics import SOURCES

        register_statements("deployments")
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
        agreement_ended_there.connect(end_work_with_site, dispatch_uid="deployments.on_agreement_ended")
        guest_agreement_ended.connect(stop_guest_work, dispatch_uid="deployments.on_guest_agreement_ended")
        pre_delete.connect(remember_former_addresses, sender=Peer, dispatch_uid="deployments.on_peer_deleted")
