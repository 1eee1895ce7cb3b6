"""One version, said alike wherever it is said; and whose site understands what is new."""

import pytest
from click.testing import CliRunner
from django.conf import settings

from capabilities.rules.version import RELEASE, get_release_version, is_older_release
from dmsweb.cli.main import cli
from dmsweb.home import Home
from dmsweb.launch import control


def test_api_status_and_cli_report_the_same_version(tmp_path):
    assert get_release_version() == RELEASE
    assert settings.SPECTACULAR_SETTINGS["VERSION"] == RELEASE
    assert control.read_site_status(Home(tmp_path))["version"] == RELEASE
    assert CliRunner().invoke(cli, ["--version"]).output == f"{RELEASE}\n"


@pytest.mark.parametrize(
    ("reported", "is_older"),
    [
        ("0.5.9", True),
        ("0.6.0", False),
        ("0.10.0", False),
        ("1.0.0-rc1", False),
        ("", False),
        ("\u0660.\u0661.\u0660", False),
    ],
)
def test_only_a_valid_and_lower_version_counts_as_older(reported, is_older):
    assert is_older_release(reported, "0.6.0") is is_older
