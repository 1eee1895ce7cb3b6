"""Tells the browser which files of a folder stay at home, by the same function as the command line."""

import subprocess
import sys
from typing import Final

from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.http import require_POST

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.limits.supplies import SharedSupply
from capabilities.rules.product import ROOT
from capabilities.rules.refusal import Refusal

PROGRAM: Final = "deployments.pages.form.folder_query"
CHECKS = SharedSupply("checks of folders", "folder_checks_at_once", "busy", "try again soon", status=503)


@require_POST
@login_required
def select_folder_files(request: HttpRequest) -> HttpResponse:
    """Answer a query of `PROGRAM`. Nothing is stored."""
    query, person = request.body, request.user.pk
    close_database_connection()
    try:
        with CHECKS.hold_slot((person,), wait_s=NUMBERS.folder_check_s):
            return HttpResponse(_run_program(query), content_type="application/json")
    except Refusal as refusal:
        return JsonResponse({"detail": refusal.detail_with_hint}, status=refusal.status)


def _run_program(query: bytes) -> bytes:
    """The patterns of a `.gitignore` can take any time to match, and only a process can be stopped meanwhile."""
    try:
        process = subprocess.run(
            [sys.executable, "-m", PROGRAM],
            input=query,
            capture_output=True,
            cwd=ROOT,
            timeout=NUMBERS.folder_check_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise Refusal(
            "invalid_ignore_file", "the ignore files take too long", hint="use fewer patterns or files"
        ) from None
    if process.returncode:
        raise Refusal("invalid_request", process.stderr.decode(errors="replace").strip().rpartition("\n")[2])
    return process.stdout
