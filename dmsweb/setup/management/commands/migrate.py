"""`migrate` leaves a complete site, by the code that prepares `./dms up`."""

import os
from typing import Any

from django.core.management.commands import migrate
from django.db import DEFAULT_DB_ALIAS

from capabilities.rules.product import MANAGE
from dmsweb.accounts.models import User
from dmsweb.setup.management.base import SiteCommand
from dmsweb.setup.prepare import prepare
from dmsweb.setup.upgrade import guard_schema_upgrade


class Command(SiteCommand, migrate.Command):
    """With an option that chooses migrations or a database, it does only what Django's command does."""

    help = "Migrates the databases, and creates what else a site needs: keys, the node and roles."
    typed = False

    def run_from_argv(self, argv: list[str]) -> None:
        """Note that a person asks. Code that calls the command, such as a test runner, wants only the tables."""
        self.typed = True
        os.umask(0o077)
        super().run_from_argv(argv)

    def handle(self, *args: Any, **options: Any) -> None:
        """Migrate."""
        if not self.typed or any(options[name] for name in ("plan", "check_unapplied", "prune")):
            super().handle(*args, **options)
        elif options["database"] != DEFAULT_DB_ALIAS or any(
            options[name] for name in ("app_label", "fake", "fake_initial")
        ):
            with guard_schema_upgrade(self.progress):
                super().handle(*args, **options)
        else:
            prepared = prepare(self.progress, admin=False, verbosity=self.verbosity)
            self.progress(f"The site is complete: {prepared.did}")
            if not User.objects.filter(is_superuser=True, is_active=True).exists():
                self.progress(f"It has no administrator yet: {MANAGE} createsuperuser")
