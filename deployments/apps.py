"""The deployments app."""

from django.apps import AppConfig


class DeploymentsConfig(AppConfig):
    """Registers behaviors, metrics, inboxes and signals of deployments when Django starts."""

    name = "deployments"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register everything that this package adds to lower packages."""
        from deployments import tracing
        from deployments.engine.freed_resources import on_freed
        from deployments.metrics import of_deployments
        from deployments.needs.commands import register_watches
        from deployments.remote.services.routing import to_allocation, to_ensemble
        from node.actors.registry import load_behaviors
        from node.actors.rules.inboxes import ROUTES
        from node.machine.signals import capacity_freed
        from node.status.metrics import SOURCES

        load_behaviors("deployments")
        register_watches()
        tracing.register()
        if of_deployments not in SOURCES:
            SOURCES.append(of_deployments)
        ROUTES.extend(route for route in (to_allocation, to_ensemble) if route not in ROUTES)
        capacity_freed.connect(on_freed, dispatch_uid="deployments.on_freed")
