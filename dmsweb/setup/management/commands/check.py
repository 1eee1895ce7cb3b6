"""`check` also says what the site lacks."""

from typing import Any

from django.core.management.commands import check

from dmsweb.setup import checks


class Command(check.Command):
    """`--tag site` chooses only the checks of `dmsweb.setup.checks`."""

    def handle(self, *args: Any, **options: Any) -> None:
        """Run the checks."""
        checks.register()
        super().handle(*args, **options)
