"""The kit of a new host: the site's key, its secret files and its variables."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, TypedDict

from capabilities.key import custody
from capabilities.key.rules import keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from dmsweb.env import env_text
from dmsweb.home import Home
from dmsweb.launch import site_addresses
from dmsweb.launch.broker import LISTEN, get_broker_key_path, read_broker_listen_address
from dmsweb.launch.hosts import membership
from dmsweb.launch.hosts.election import WILDCARDS
from dmsweb.launch.hosts.membership import Membership
from dmsweb.launch.processes import table
from workers.probes.network import find_source_address

FILES: Final = (
    *(f"secrets/{name}" for name in ("site", "django", "broker", "swarm.key")),
    *(f"tls/{name}" for name in ("key.pem", "certificate.pem")),
)
# The beginnings of the variables that say something about the site, and not about one machine.
VARIABLES: Final = (
    *("DMS_PUBLIC_URL", "DMS_APPS_DOMAIN", "DMS_ALLOWED_HOSTS", "DMS_TLS", "DMS_HSTS_", "DMS_SECRET_KEY"),
    *("DMS_OIDC_", "DMS_EMAIL_", "DMS_APPRISE_SCHEMES", "DMS_PEER_PLAIN_HTTP", "DMS_P2P_BOOTSTRAP"),
    *("DMS_JOB_LEASE_S", "DMS_PART_LOST_S", "DMS_LEAD_", "DMS_TAKEOVER_S"),
)


class HostKit(TypedDict):
    """`key` is the site's, in libp2p's format as hex. `broker_port` is 0 if the site's Redis is not its own."""

    key: str
    files: dict[str, str]
    settings: dict[str, str]
    bind: str
    port: int
    broker_port: int


def pack_host_kit(home: Home, key: PrivateKey, own: Membership, broker_port: int) -> HostKit:
    """Return the kit of this host's site."""
    names = {name.removesuffix("_FILE") for name in os.environ if name.startswith(VARIABLES)}
    return HostKit(
        key=key.marshal().hex(),
        files={name: home.path(name).read_text() for name in FILES if home.path(name).exists()},
        settings={name: env_text(name) for name in sorted(names)},
        bind="" if own.bind == own.address else own.bind,
        port=own.port,
        broker_port=broker_port,
    )


def unpack_host_kit(home: Home, kit: HostKit, site: site_addresses.SharedAddresses) -> None:
    """Make `home` that of a host. The key that a worker node has there stays the key of its node."""
    passphrase, cost = home.get_passphrase(), custody.choose_scrypt_cost()
    site_file, own_file = home.path("key", f"{custody.KEY_NAME}.json"), home.path(*custody.OWN_FILE)
    if site_file.exists() and not own_file.exists():
        site_file.rename(own_file)
    _keep_copy(site_file)  # the home may be that of another site's host
    site_key = PrivateKey.unmarshal(bytes.fromhex(kit["key"]))
    last_peer_id = table.read_json(home.path("run", "last.json")).get("peer_id")
    if not own_file.exists() and last_peer_id == site_key.public.peer_id():
        # The first machine returns. Its node, which has the volumes in this home, has the site's key.
        keystore.write_keystore(own_file, keystore.seal_key(own_file.stem, site_key, passphrase, cost))
    own_key = keystore.load_or_create_key(own_file, passphrase, cost)
    keystore.write_keystore(site_file, keystore.seal_key(custody.KEY_NAME, site_key, passphrase, cost))
    for name in kit["files"].keys() & FILES:
        _keep_copy(home.path(name), kit["files"][name])
        keystore.write_private_file(home.path(name), kit["files"][name])
    address = detect_own_address(site.database_url)
    url_host = f"[{address}]" if ":" in address else address
    broker = (
        {LISTEN: f"{url_host}:{kit['broker_port']}"} if kit["broker_port"] else {"REDIS_URL": site.redis_url}
    )
    settings = {**kit["settings"], **broker, "DATABASE_URL": site.database_url}
    membership.get_membership_path(home).unlink(missing_ok=True)
    membership.write(
        home, Membership(own_key.public.peer_id(), address, kit["bind"] or address, kit["port"], settings)
    )


def delete_host_kit(home: Home, site_did: str) -> None:
    """Delete the site's key and secrets from the home of a host that has left. The key of its own node stays."""
    site_file, own_file = home.path("key", f"{custody.KEY_NAME}.json"), home.path(*custody.OWN_FILE)
    for path in (*site_file.parent.glob(f"{site_file.name}*"), own_file):
        # A copy may be missing, or be that of another site, under another passphrase.
        with suppress(keystore.KeystoreError):
            key = keystore.unseal_key(keystore.read_keystore(path), home.get_passphrase())
            if encode_did_key(key.public) == site_did:
                path.unlink()
    if own_file.exists():
        own_file.rename(site_file)
    for name in (*FILES, "secrets/cli-token", "run/redis.conf"):
        home.path(name).unlink(missing_ok=True)
    get_broker_key_path(home).unlink(missing_ok=True)


def _keep_copy(path: Path, new_text: str = "") -> None:
    """Copy a secret that is about to be replaced. The former site of this home may have rows that need it."""
    if path.exists() and path.read_text() != new_text:
        keystore.write_private_file(path.with_name(f"{path.name}.before-{time.time_ns()}"), path.read_text())


def detect_own_address(database_url: str) -> str:
    """Return the address at which the other machines reach this one: that of its Redis, or towards the database."""
    at = read_broker_listen_address()
    if at is not None and at[0] not in WILDCARDS:
        return at[0]
    return next(
        filter(None, map(find_source_address, site_addresses.parse_database_hosts(database_url))), "127.0.0.1"
    )
