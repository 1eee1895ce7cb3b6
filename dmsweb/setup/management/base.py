"""The base of the commands."""

from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import OperationalError

from capabilities.rules.refusal import Refusal
from dmsweb.database.schema import build_database_down_refusal
from dmsweb.launch.environment import SetupError


class SiteCommand(BaseCommand):
    """Prints a refusal as Django prints the errors of its commands: in one line, with what to do."""

    verbosity = 1

    def execute(self, *args: Any, **options: Any) -> Any:
        """Run the command."""
        self.verbosity = options.get("verbosity", 1)
        try:
            return super().execute(*args, **options)
        except Refusal as refusal:
            raise CommandError(refusal.detail_with_hint) from refusal
        except SetupError as fault:
            raise CommandError(str(fault)) from fault
        except OperationalError as error:
            if error.__cause__ is not None and getattr(error.__cause__, "sqlstate", "") is None:
                # PostgreSQL gives each of its errors a code, so this one is of the connection.
                raise CommandError(build_database_down_refusal(error).detail_with_hint) from error
            raise

    def progress(self, text: str) -> None:
        """Say what the command does next."""
        if self.verbosity:
            self.stdout.write(text)
