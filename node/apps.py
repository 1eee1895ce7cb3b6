"""The node app."""

from django.apps import AppConfig


class NodeConfig(AppConfig):
    """The app of nodes; it registers their behaviors at start."""

    name = "node"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register the node's behaviors, and what happens after a revocation and with the first known site."""
        from django.db.models.signals import post_save

        from capabilities.token.revocations import add_revocation_listener
        from node.actors.registry import load_behaviors
        from node.models import Peer
        from node.peers.services.host import host_need
        from node.peers.services.outgoing import revocation_out
        from node.peers.services.revocations import revocation_gossip

        load_behaviors("node")
        add_revocation_listener(revocation_out)
        add_revocation_listener(revocation_gossip)
        post_save.connect(host_need, sender=Peer, dispatch_uid="the first known site needs a libp2p host")
