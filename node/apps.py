"""The node app."""

from django.apps import AppConfig


class NodeConfig(AppConfig):
    """The app of nodes; it registers their behaviors at start."""

    name = "node"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register the node's behaviors, and what happens after a revocation."""
        from capabilities.rules.statements import register_statements
        from capabilities.token.revocations import add_revocation_listener
        from node.actors.registry import load_behaviors
        from node.peers.services.outgoing import enqueue_revocations
        from node.peers.services.revocations import schedule_revocation_gossip

        register_statements("node")
        load_behaviors("node")
        add_revocation_listener(enqueue_revocations)
        add_revocation_listener(schedule_revocation_gossip)
