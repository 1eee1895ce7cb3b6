"""`createsuperuser` creates an administrator: a person with a key, who is a root of the node."""

from typing import Any

from django.contrib.auth.management.commands import createsuperuser

from dmsweb.accounts.password.hasher import hash_in_this_process
from dmsweb.setup.completeness import require_complete_site
from dmsweb.setup.management.base import SiteCommand


class Command(SiteCommand, createsuperuser.Command):
    """`dmsweb.setup.steps.complete_superuser` gives the new account its key and rights."""

    requires_migrations_check = False

    def handle(self, *args: Any, **options: Any) -> None:
        """Ask for nothing unless the account can be created."""
        require_complete_site()
        with hash_in_this_process():
            super().handle(*args, **options)
