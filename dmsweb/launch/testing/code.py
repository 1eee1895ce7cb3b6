"""Checks of the code by Django's commands, in one process because it takes longer to load than any of them to run."""

from __future__ import annotations

import difflib
import os
import sys
import tempfile
from pathlib import Path

from capabilities.rules.product import ROOT

DOCUMENT = ROOT / "docs" / "openapi.json"
WRITE = "manage.py spectacular --format openapi-json --file docs/openapi.json"


def check() -> None:
    """Exit with 1 if a migration is missing, the API document is out of date, or a public site would be unsafe."""
    os.environ |= {"DJANGO_SETTINGS_MODULE": "dmsweb.settings", "DMS_PUBLIC_URL": "https://example.org"}
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.core.management.commands.check import Command as CheckCommand

    django.setup()
    call_command("makemigrations", check_changes=True, dry_run=True)
    # Django's own command leaves out the checks of a running site.
    call_command(CheckCommand(), deploy=True, fail_level="WARNING")
    # The document is written on a site without HTTPS, whose cookie has no prefix.
    settings.SESSION_COOKIE_NAME = settings.SESSION_COOKIE_NAME.removeprefix("__Host-")
    with tempfile.TemporaryDirectory(prefix="dms-openapi-") as folder:
        made = Path(folder) / "openapi.json"
        call_command("spectacular", format="openapi-json", file=str(made))
        found, wanted = (path.read_text(encoding="utf-8").splitlines() for path in (DOCUMENT, made))
    if found != wanted:
        lines = difflib.unified_diff(found, wanted, str(DOCUMENT.relative_to(ROOT)), "the code", lineterm="")
        sys.exit("\n".join([*lines, f"The API document is not what the code says; write it with: {WRITE}"]))
