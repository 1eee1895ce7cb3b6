"""`manual` writes the generated files of `docs/`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from django.core.management.base import BaseCommand, CommandParser

from devtools.references import references
from dmsweb.manual.contents import DOCS


class Command(BaseCommand):
    """Run it after a change of a command, a limit, a listed setting or the format of ensembles."""

    help = "Write the generated pages of the manual, and the schema of ensembles, into docs/."
    requires_system_checks = ()

    def add_arguments(self, parser: CommandParser) -> None:
        """Accept another folder."""
        parser.add_argument("--folder", type=Path, default=DOCS, help="Write them into this folder instead.")

    def handle(self, *args: Any, **options: Any) -> None:
        """Write each file, and name it."""
        for name, text in references().items():
            path = options["folder"] / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
            self.stdout.write(f"wrote {path}")
