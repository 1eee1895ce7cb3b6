"""`answers` writes the types of the answers that the command line reads."""

from typing import Any

from django.core.management.base import BaseCommand

from devtools.answer_types import STUB, answers_stub


class Command(BaseCommand):
    """Run it after each change of docs/openapi.json."""

    help = "Write the types of the answers for the command line, from docs/openapi.json."
    requires_system_checks = ()

    def handle(self, *args: Any, **options: Any) -> None:
        """Write the stub, and name it."""
        STUB.write_text(answers_stub(), encoding="utf-8")
        self.stdout.write(f"wrote {STUB}")
