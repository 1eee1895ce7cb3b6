"""What Django's commands make from the code is committed, and a public site passes Django's checks."""

import difflib
import os
import subprocess
import sys
from pathlib import Path

import pytest
from django.core.management import call_command

from devtools.answer_types import STUB, answers_stub
from tests.support.require import ROOT

pytestmark = pytest.mark.sqlite
WRITE = "manage.py spectacular --format openapi-json --file docs/openapi.json"
# Django's own command leaves out the checks of a running site.
CHECK = """
import django
from django.core.management import call_command
from django.core.management.commands.check import Command
django.setup()
call_command(Command(), deploy=True, fail_level="WARNING")
"""


@pytest.mark.django_db(databases="__all__")
def test_no_migration_is_missing(capsys: pytest.CaptureFixture[str]) -> None:
    call_command("makemigrations", dry_run=True)
    assert capsys.readouterr().out == "No changes detected\n"


@pytest.mark.ci
def test_committed_openapi_document_is_up_to_date(tmp_path: Path) -> None:
    call_command("spectacular", format="openapi-json", file=str(tmp_path / "openapi.json"))
    found, wanted = (
        (one / "openapi.json").read_text("utf-8").splitlines() for one in (ROOT / "docs", tmp_path)
    )
    difference = "\n".join(difflib.unified_diff(found, wanted, "docs/openapi.json", "the code", lineterm=""))
    assert not difference, f"{difference}\nWrite it again with: {WRITE}"


def test_command_line_types_match_the_openapi_document() -> None:
    is_current = STUB.read_text("utf-8") == answers_stub()
    assert is_current, "write them again with: manage.py answers"


@pytest.mark.ci
def test_a_public_site_passes_the_checks_for_deployment(tmp_path: Path) -> None:
    public = {"DMS_HOME": str(tmp_path), "DMS_PUBLIC_URL": "https://example.org"}
    environment = os.environ | public | {"DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
    done = subprocess.run(
        [sys.executable, "-c", CHECK], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
