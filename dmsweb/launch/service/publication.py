"""The release of a site with several machines, in its database: the other machines take it from there.

So each machine follows its site, also one that was off during the upgrade. A copy is for one version of Python and one
kind of processor.

Root runs this code, and the service's user can write the database. So root of the host node signs each release, and
root of a further machine notes that key when the machine joins. `python -m dmsweb.launch.service.publication` runs as
root before each start of a further machine's service.
"""

import hashlib
import sys
import sysconfig
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO

import psycopg
from psycopg.conninfo import make_conninfo

from capabilities.key.rules.keys import PrivateKey, PublicKey
from capabilities.rules.atomic_files import create_private_file
from capabilities.rules.refusal import Refusal
from dmsweb.database.address import DatabaseAddress
from dmsweb.launch import site_addresses
from dmsweb.launch.hosts import membership
from dmsweb.launch.service import places, release

PART_BYTES = 4 << 20
# The site gives each server only seconds, and tries again. An installation tries once, while the site is starting.
CONNECT_TIMEOUT_S = 15
CREATE_TABLE = (
    "CREATE TABLE IF NOT EXISTS dms_release"
    " (name text, platform text, part integer, data bytea, signer text, signature bytea, PRIMARY KEY (name, part))"
)
# For a table from before releases were signed.
ADD_SIGNATURE_COLUMNS = (
    "ALTER TABLE dms_release ADD COLUMN IF NOT EXISTS signer text, ADD COLUMN IF NOT EXISTS signature bytea"
)
# The key with which this machine signs the releases of its site, and the one whose releases it takes.
SIGNING = places.SETTINGS.with_name("release.key")
TRUSTED = places.SETTINGS.with_name("release.signer")


def get_platform_tag() -> str:
    """Return what the compiled packages of a release need, such as `cpython-315-x86_64-linux-gnu`."""
    return str(sysconfig.get_config_var("SOABI"))


def _describe_platform() -> str:
    """Return the platform's tag, and advice. Machines that differ print this text, also those of release 0.6."""
    python = f"Python {sysconfig.get_python_version()}"
    advice = (
        f"to follow, install {python} here and run `sudo ./dms site upgrade` in a checkout of that release"
    )
    return f"{get_platform_tag()} ({advice})"


def publish_release(url: str, folder: Path, report: Callable[[str], object] = print) -> None:
    """Store the packages of the release in `folder`, in place of an earlier release."""
    key = _ensure_signing_key()
    signer, platform = key.public.peer_id(), _describe_platform()
    with tempfile.TemporaryFile() as file, _connect(url) as connection:
        connection.execute(CREATE_TABLE)
        connection.execute(ADD_SIGNATURE_COLUMNS)
        query = "SELECT 1 FROM dms_release WHERE name = %s AND signer = %s"
        if connection.execute(query, [folder.name, signer]).fetchone():
            return
        earlier = _find_published_release(connection)
        if earlier and not _is_own_platform(earlier[1]):
            report(
                "worker nodes cannot take this release by themselves, and are offline while their containers "
                f"continue: on each, install Python {sysconfig.get_python_version()} and run sudo ./dms site upgrade"
            )
        with tarfile.open(fileobj=file, mode="w:gz", compresslevel=1) as tar:
            tar.add(release.get_site_packages(folder), ".")
        signature = key.sign(_build_signed_text(folder.name, platform, file))
        connection.execute("DELETE FROM dms_release")
        for number, data in enumerate(iter(lambda: file.read(PART_BYTES), b"")):
            connection.execute(
                "INSERT INTO dms_release VALUES (%s, %s, %s, %s, %s, %s)",
                [folder.name, platform, number, data, signer, signature],
            )


def trust_release_signer(url: str) -> None:
    """Note the key that signs the releases of the site which this machine joins."""
    TRUSTED.unlink(missing_ok=True)
    with _connect(url) as connection:
        published = _find_published_release(connection)
    if published:
        TRUSTED.parent.mkdir(parents=True, exist_ok=True)
        TRUSTED.write_text(published[2])


def install_site_release(url: str, report: Callable[[str], object]) -> bool:
    """Bring this machine to the release of its site; return False if it has it already, or there is none for it.

    Raises Refusal if another key signed the release, or somebody changed it.
    """
    with _connect(url) as connection, tempfile.TemporaryFile() as file:
        # The site publishes a release in one transaction, which locks the table. The snapshot must begin after its end.
        _find_published_release(connection)
        connection.rollback()
        # All parts are then of the same release.
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        published = _find_published_release(connection)
        present = release.find_current()
        if published is None or (present is not None and present.name == published[0]):
            return False
        name, platform, signer, signature = published
        if not _is_own_platform(platform):
            report(f"the site's release {name} is for {platform}, and this machine has {get_platform_tag()}")
            return False
        report(f"taking release {name} from the site")
        for (data,) in connection.execute(
            "SELECT data FROM dms_release WHERE name = %s ORDER BY part", [name]
        ):
            file.write(data)
        _verify_signature(signer, _build_signed_text(name, platform, file), signature)
        release.activate(release.unpack(name, lambda packages: _extract(file, packages)))
    release.delete_old_releases()
    return True


def _is_own_platform(platform: str) -> bool:
    return platform.partition(" ")[0] == get_platform_tag()


def _connect(url: str) -> psycopg.Connection:
    address = DatabaseAddress.parse(url)
    timeout_s = address.options.get("connect_timeout", str(CONNECT_TIMEOUT_S))
    parameters = address.build_libpq_parameters() | {"connect_timeout": timeout_s}
    try:
        return psycopg.connect(make_conninfo(**parameters))
    except psycopg.OperationalError as error:
        detail = f"the site's database, which holds its release, does not answer: {error}"
        raise Refusal("cannot_install", detail, status=503, hint="repeat the command when it does") from None


def _find_published_release(connection: psycopg.Connection) -> tuple[str, str, str, bytes] | None:
    """Return name, platform, signer and signature of the site's release."""
    if connection.execute("SELECT to_regclass('dms_release')").fetchone() == (None,):
        return None
    cursor = connection.execute("SELECT name, platform, signer, signature FROM dms_release LIMIT 1")
    return cursor.fetchone()


def _ensure_signing_key() -> PrivateKey:
    if not SIGNING.exists():
        SIGNING.parent.mkdir(parents=True, exist_ok=True)
        create_private_file(SIGNING, PrivateKey.generate().marshal().hex())
    return PrivateKey.unmarshal(bytes.fromhex(SIGNING.read_text()))


def _build_signed_text(name: str, platform: str, file: IO[bytes]) -> bytes:
    """Return the text that is signed for the release in `file`, and rewind the file."""
    file.seek(0)
    digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[call-overload]
    file.seek(0)
    return f"dms:release:{name}:{platform}:{digest}".encode()


def _verify_signature(signer: str, text: bytes, signature: bytes) -> None:
    trusted = TRUSTED.read_text() if TRUSTED.exists() else ""
    if signer != trusted or not PublicKey.from_peer_id(trusted).verify(text, signature):
        raise Refusal(
            "untrusted_release",
            "the release in the site's database is not signed by root of the host node that this machine joined",
            hint="compare the site's database with its host node; then join again: dms site install --join LINK",
        )


def _extract(file: IO[bytes], packages: Path) -> None:
    with tarfile.open(fileobj=file, mode="r:gz") as tar:
        tar.extractall(packages, filter="data")


def main() -> None:
    """Follow the site of this machine."""
    addresses = site_addresses.load_addresses(places.HOME)
    # Any host may be the first with a new release, so each is upgraded by its operator.
    if addresses is None or membership.is_host(places.HOME):
        return
    try:
        install_site_release(addresses.database_url, print)
    except (Refusal, psycopg.Error, OSError) as error:
        sys.exit(f"dms: {error}")


if __name__ == "__main__":
    main()
