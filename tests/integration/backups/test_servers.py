"""Real S3 and SFTP servers refuse what is wrong, and the site says what it is."""

import subprocess
from dataclasses import replace

import pytest

from capabilities.rules.refusal import Refusal
from node.backups.rules import RepositoryLocation
from tests.support.backups import KEY, S3_KEYS, run_s3_server, run_sftp_server
from workers.backups.access import ensure_repository


def refused(location, **changes):
    with pytest.raises(Refusal) as caught:
        ensure_repository(replace(location, **changes))
    return caught.value.code


def test_s3_distinguishes_wrong_credentials_from_an_unreachable_server(tmp_path):
    with run_s3_server(tmp_path) as address:
        location = RepositoryLocation(address, KEY, *S3_KEYS.values())
        assert refused(location, secret_key="another secret") == "repository_denied"
        assert ensure_repository(location) == ensure_repository(location)
    assert refused(location) == "repository_unreachable"


def test_sftp_trusts_only_the_configured_host_key(tmp_path):
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / "other"], check=True)
    with run_sftp_server(tmp_path / "server") as (address, key, host_key):
        location = RepositoryLocation(address, KEY, ssh_key=key.read_text(), host_key=host_key)
        assert refused(location, host_key=(tmp_path / "other.pub").read_text()) == "wrong_host_key"
        assert refused(location, ssh_key=(tmp_path / "other").read_text()) == "repository_denied"
        assert not (tmp_path / "server" / "site").exists()
        assert ensure_repository(location) == ensure_repository(location)
    assert refused(location) == "repository_unreachable"
