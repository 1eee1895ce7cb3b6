"""The pages app."""

from django.apps import AppConfig


class PagesConfig(AppConfig):
    """The pages that belong to no other app."""

    name = "dmsweb.pages"
    label = "pages"

    def ready(self) -> None:
        """Load the Celery application, so that every thread publishes through it. Register the rest of `dmsweb`."""
        import dmsweb.celery  # noqa: F401
        from dmsweb.setup.shared import describe_shared_addresses, open_services_for_invitation
        from node.actors.registry import load_behaviors
        from node.outside import OUTSIDE

        load_behaviors("dmsweb.site")
        OUTSIDE.shared, OUTSIDE.shared_open = describe_shared_addresses, open_services_for_invitation
