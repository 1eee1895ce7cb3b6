"""The app of the management commands and system checks."""

from typing import Any

from django.apps import AppConfig
from django.conf import settings
from django.db.models.signals import post_save

from dmsweb.launch.processes.members import list_site_urls
from node.outside import OUTSIDE


class SetupConfig(AppConfig):
    """It has no tables."""

    name = "dmsweb.setup"

    def ready(self) -> None:
        """Complete the superusers that Django creates, and tell the other rooms where the site listens."""
        from dmsweb.setup import hosts

        OUTSIDE.hosts_begin, OUTSIDE.host_kit = hosts.become_first_host, hosts.build_host_kit
        OUTSIDE.leader_follow = hosts.start_following_leader
        OUTSIDE.site_urls = lambda: list_site_urls(settings.DMS_HOME)
        post_save.connect(on_user_saved, sender=settings.AUTH_USER_MODEL)


def on_user_saved(instance: Any, created: bool, raw: bool, **_: object) -> None:
    """Notice `createsuperuser` and `create_superuser()`. The site's own ways create a plain account first."""
    if created and not raw and instance.is_superuser:
        from dmsweb.setup.steps import complete_superuser

        complete_superuser(instance)
