"""`collectstatic` first fetches the browser's libraries, which the repository does not contain."""

from typing import Any

from django.contrib.staticfiles.management.commands import collectstatic

from dmsweb.launch.assets import guard_static_collection
from dmsweb.setup.management.base import SiteCommand


class Command(SiteCommand, collectstatic.Command):
    """Without the libraries, the collected files would lack what every page asks for."""

    def handle(self, **options: Any) -> Any:
        """Collect the files."""
        # The package of Swagger's viewer also contains ReDoc, which is large and which no page uses.
        options["ignore_patterns"] = [*options["ignore_patterns"], "redoc"]
        if options["dry_run"]:
            return super().handle(**options)
        with guard_static_collection(self.progress):
            return super().handle(**options)
