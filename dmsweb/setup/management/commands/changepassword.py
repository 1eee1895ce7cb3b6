"""`changepassword`, which also works on a busy machine."""

from typing import Any

from django.contrib.auth.management.commands import changepassword

from dmsweb.accounts.password.hasher import hash_in_this_process
from dmsweb.setup.management.base import SiteCommand


class Command(SiteCommand, changepassword.Command):
    """Beside pages, a hash gives way to all other work and is given up after a while. Here nobody else waits."""

    def handle(self, *args: Any, **options: Any) -> Any:
        """Change the password."""
        with hash_in_this_process():
            return super().handle(*args, **options)
