"""What a site behind a public https address tells browsers to remember."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.ci

# Without the apps, which take seconds to load.
ASK = """
from django.conf import settings
from django.http import HttpResponse
from django.middleware.security import SecurityMiddleware
from django.test import RequestFactory
asked = RequestFactory().get("/", secure=True, headers={"host": "dms.example.org"})
print(SecurityMiddleware(lambda request: HttpResponse())(asked).headers.get("Strict-Transport-Security"))
"""
CHECK = """
from django.conf import settings
from django.core.checks.security import base
checks = (base.check_security_middleware, base.check_sts, base.check_ssl_redirect)
print(*(warning.id for check in checks for warning in check(None) if not warning.is_silenced()))
"""


def _run_with_settings(program: str, home: Path, **settings: str) -> str:
    environment = os.environ | {"DMS_HOME": str(home), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"} | settings
    done = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True
    )
    return done.stdout.strip()


@pytest.mark.parametrize(
    ("settings", "header"),
    [
        ({}, "max-age=31536000"),
        ({"DMS_HSTS_S": "3600"}, "max-age=3600"),
        ({"DMS_HSTS_S": "0"}, "None"),
        (
            {"DMS_HSTS_SUBDOMAINS": "yes", "DMS_HSTS_PRELOAD": "yes"},
            "max-age=31536000; includeSubDomains; preload",
        ),
    ],
)
def test_hsts_covers_only_this_host_unless_configured_otherwise(
    settings: dict[str, str], header: str, tmp_path: Path
) -> None:
    assert _run_with_settings(ASK, tmp_path, DMS_PUBLIC_URL="https://dms.example.org", **settings) == header


def test_site_without_a_public_https_url_sends_no_hsts_header(tmp_path: Path) -> None:
    assert _run_with_settings(ASK, tmp_path) == "None"


@pytest.mark.parametrize(
    ("settings", "warnings"),
    [
        ({"DMS_PUBLIC_URL": "https://dms.example.org"}, ""),
        ({"DMS_PUBLIC_URL": "https://dms.example.org", "DMS_HSTS_S": "0"}, "security.W004"),
        ({}, "security.W004 security.W008"),
    ],
)
def test_deployment_checks_report_missing_hsts_and_redirect(
    settings: dict[str, str], warnings: str, tmp_path: Path
) -> None:
    assert _run_with_settings(CHECK, tmp_path, **settings) == warnings
