"""`manual` writes the generated files of `docs/`, and the upgrade steps in the changelog."""

from pathlib import Path
from typing import Any

from django.core.management.base import BaseCommand, CommandParser

from capabilities.rules.product import ROOT
from devtools.references import references


class Command(BaseCommand):
    """Run it after a change of a command, a limit, a listed setting, an upgrade step or the format of ensembles."""

    help = "Write the generated pages of the manual, the schema of ensembles, and the changelog's steps."
    requires_system_checks = ()

    def add_arguments(self, parser: CommandParser) -> None:
        """Accept another folder."""
        parser.add_argument("--folder", type=Path, default=ROOT, help="Write them below this folder instead.")

    def handle(self, *args: Any, **options: Any) -> None:
        """Write each file, and name it."""
        for name, text in references().items():
            path = options["folder"] / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
            self.stdout.write(f"wrote {path}")
