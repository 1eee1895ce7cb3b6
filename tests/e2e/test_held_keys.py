"""Beside a running site, commands that sign go without scrypt: here they have none."""

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.support.site import Site, running_site

WITHOUT = "import hashlib; del hashlib.scrypt; from dmsweb.cli.main import main; main()"


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    """A site that is waited for however busy it is: commands then do not unlock the keystore themselves."""
    with running_site({"DMS_HELD_KEY_TIMEOUT_S": "60"}) as running:
        yield running


@pytest.mark.parametrize(
    "words",
    [
        ("key", "did", "dms"),
        ("cap", "grant", "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK", "/dms/node/peers"),
        ("people", "add", "erna"),
        ("actor", "msg", "/public/hello", "--context", "dms"),
    ],
    ids=lambda words: " ".join(words[:2]),
)
def test_commands_use_the_running_site_to_sign_without_scrypt(site: Site, words: tuple[str, ...]) -> None:
    done = subprocess.run(
        [sys.executable, "-P", "-c", WITHOUT, *words],
        env={**os.environ, **site.environment, "DMS_HOME": str(site.home)},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, (done.stdout, done.stderr)
