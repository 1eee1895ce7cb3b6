"""Repositories for tests: in a folder, and on real S3 and SFTP servers on the loopback."""

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
from minio import Minio

from node.backups.models import BackupRepository
from node.backups.rules import RepositoryLocation
from node.backups.services import seal_repository_location
from tests.support.require import require
from tests.support.restic_repository import create_repository
from tests.support.services import find_free_port, wait_for
from workers.backups.access import get_backup_work_path
from workers.backups.restic import Restic

KEY = "a key for the tests"
S3_KEYS = {"AWS_ACCESS_KEY_ID": "the-access-key", "AWS_SECRET_ACCESS_KEY": "the-secret-of-s3"}


def set_up_repository(folder: Path) -> Restic:
    """Give the site of this process a new repository in a folder, without a schedule."""
    create_repository(folder, KEY)
    restic = Restic(RepositoryLocation(str(folder), KEY), get_backup_work_path("restic"))
    BackupRepository.objects.create(
        address=str(folder), sealed=seal_repository_location(restic.location), restic_id=restic.identity()
    )
    return restic


def damage_repository(folder: Path) -> None:
    """Flip one bit in the largest file of a repository's data, as a failing disk would."""
    pack = max(folder.glob("data/*/*"), key=lambda path: path.stat().st_size)
    data = bytearray(pack.read_bytes())
    data[len(data) // 2] ^= 1
    pack.chmod(0o600)
    pack.write_bytes(data)


@contextmanager
def _server(command: list[str], port: int, host: str = "127.0.0.1", **variables: str) -> Iterator[None]:
    def listens() -> bool:
        with socket.socket() as link:
            return not link.connect_ex((host, port))

    quiet = subprocess.DEVNULL
    with subprocess.Popen(
        command, env={"PATH": os.environ["PATH"], **variables}, stdout=quiet, stderr=quiet
    ) as process:
        try:
            wait_for(listens, timeout_s=60, what=command[0])
            yield
        finally:
            process.kill()


def make_minio_environment(home: str) -> dict[str, str]:
    """Return the environment of a MinIO that admits `S3_KEYS`, and calls nobody."""
    user, password = S3_KEYS.values()
    offline = {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off"}
    return {"HOME": home, "MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": password, **offline}


@contextmanager
def run_s3_server(folder: Path, host: str = "127.0.0.1") -> Iterator[str]:
    """Run MinIO, which admits `S3_KEYS`; yield the address of a repository in a bucket that does not exist yet."""
    port = find_free_port()
    command = [require("minio"), "server", "--quiet", "--address", f"{host}:{port}", str(folder / "data")]
    with _server(command, port, host, **make_minio_environment(str(folder))):
        ready = f"http://{host}:{port}/minio/health/cluster"
        wait_for(lambda: httpx.get(ready, trust_env=False).is_success, timeout_s=60, what="MinIO's disk")
        yield f"s3:http://{host}:{port}/backups/site"


@contextmanager
def run_sftp_server(folder: Path) -> Iterator[tuple[str, Path, str]]:
    """Run Dropbear; yield the address of a repository, the file of the one key that it admits, and its host key.

    It reads the admitted keys from the user's home, so it gets a list of users of its own.
    """
    require("root")
    require("ssh")
    key, host, port = folder / "key", folder / "host", find_free_port()
    (folder / ".ssh").mkdir(mode=0o700, parents=True)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    key.with_suffix(".pub").rename(folder / ".ssh" / "authorized_keys")
    (folder / "passwd").write_text(f"keeper:x:0:0::{folder}:/bin/sh\n")
    server = [
        require("dropbear"),
        "-Fsjk",
        "-r",
        str(host),
        "-P",
        str(folder / "pid"),
        "-c",
        require("sftp-server"),
    ]
    made = subprocess.run(
        ["dropbearkey", "-t", "ed25519", "-f", host], capture_output=True, text=True, check=True
    )
    apart = [
        "unshare",
        "--mount",
        "sh",
        "-c",
        'mount --bind "$0" /etc/passwd && exec "$@"',
        str(folder / "passwd"),
    ]
    with _server([*apart, *server, "-p", f"127.0.0.1:{port}"], port):
        yield f"sftp://keeper@127.0.0.1:{port}/site", key, made.stdout


@contextmanager
def serve_s3_bucket(folder: Path, at: str = "127.0.0.1") -> Iterator[str]:
    """Run MinIO; yield the address of a folder in a bucket that exists."""
    with run_s3_server(folder, at) as address:
        host, bucket, _ = address.removeprefix("s3:http://").split("/")
        access_key, secret_key = S3_KEYS.values()
        Minio(host, access_key=access_key, secret_key=secret_key, secure=False).make_bucket(bucket)
        yield address
