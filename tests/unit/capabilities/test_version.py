"""One version, said alike wherever it is said; and whose site understands what is new."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from django.conf import settings

from capabilities.rules.version import RELEASE, get_release_version, is_version_at_least
from dmsweb.cli.main import cli
from dmsweb.home import Home
from dmsweb.launch import control


def test_api_status_and_cli_report_the_same_version(tmp_path):
    assert get_release_version() == RELEASE
    assert settings.SPECTACULAR_SETTINGS["VERSION"] == RELEASE
    assert control.read_site_status(Home(tmp_path))["version"] == RELEASE
    assert CliRunner().invoke(cli, ["--version"]).output == f"{RELEASE}\n"


@pytest.mark.parametrize(
    ("told", "wanted", "enough"),
    [
        ("0.2.0", "0.2.0", True),
        ("0.10.0", "0.9.0", True),
        ("1.0.0-rc1", "0.2.0", True),
        ("0.1.0", "0.2.0", False),
        ("", "0.2.0", False),
        ("the newest", "0.2.0", False),
        ("\u0661.\u0662.\u0663", "0.2.0", False),
    ],
)
def test_missing_or_unparsable_version_counts_as_old(told, wanted, enough):
    assert is_version_at_least(told, wanted) is enough
