"""The steps of the preparation: broker, key, node, administrator, local token. Each creates only what is missing."""

import logging
import re
from collections.abc import Callable

import redis
from django.conf import settings
from django.db import transaction

from capabilities.key import custody
from capabilities.key.rules import keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from capabilities.people.rules import ADMIN
from capabilities.rules.atomic_files import create_private_file
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.models import ApiToken, User
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.services import create_user
from dmsweb.launch.processes.members import is_site_running
from node.broker_pinning import build_pin_options
from node.models import Node

BROKER_S = 3.0
NODE_NAME_MAX = 64
LOCAL_TOKEN_NAME = "local command line"  # noqa: S105 - the name in the list of API tokens


def validate_broker_url(url: str, progress: Callable[[str], None]) -> None:
    """Check the Redis that REDIS_URL names; raise Refusal if it does not accept the password.

    A Redis that does not answer may do so later: the processes try again, and the sweep works without it.
    """
    try:
        with redis.Redis.from_url(
            url, socket_connect_timeout=BROKER_S, socket_timeout=BROKER_S, **build_pin_options(url)
        ) as client:
            client.ping()
    except redis.AuthenticationError as error:
        raise Refusal(
            "broker_refused",
            f"the Redis in REDIS_URL does not accept the password: {error}",
            status=503,
            hint="correct user and password in REDIS_URL: redis://USER:PASSWORD@HOST:PORT/DATABASE",
        ) from None
    except ValueError:
        # The text of the error may contain a part of the password.
        raise Refusal(
            "broker_refused",
            "REDIS_URL is not a valid address",
            status=503,
            hint="redis://USER:PASSWORD@HOST:PORT/DATABASE, rediss:// for TLS, unix:///path for a socket; "
            "in a password / is %2F, # is %23, ? is %3F and @ is %40",
        ) from None
    except redis.RedisError as error:
        progress(f"the Redis in REDIS_URL does not answer yet: {error}")


def ensure_node_key(progress: Callable[[str], None]) -> tuple[PrivateKey, bool]:
    """Return the node's key and whether this call created it; unlock the keystore at most once."""
    path = custody.get_keystore_path()
    if path.exists():
        progress("unlocking the keystore")
        return custody.node_key(), False
    progress("creating the node's key")
    key = PrivateKey.generate()
    keystore.write_keystore(
        path,
        keystore.seal_key(
            custody.KEY_NAME, key, custody.read_keystore_passphrase(), custody.choose_scrypt_cost()
        ),
    )
    custody.cache_node_key(key)
    return key, True


def ensure_node(key: PrivateKey, hostname: str, name: str = "") -> Node:
    """Return the node of this key, with its identity and rows. `name` is for a new one."""
    did = encode_did_key(key.public)
    node = Node.objects.select_related("identity").filter(identity__did=did).first()
    return node or create_node_row(key, hostname, name)


def create_node_row(key: PrivateKey, hostname: str, name: str = "") -> Node:
    """Create the row of a node, by default named after its machine. A taken name gets a part of the peer id."""
    did = encode_did_key(key.public)
    with transaction.atomic():
        name = _choose_free_name(name or hostname, key)
        identity, _ = Identity.objects.get_or_create(
            did=did, defaults={"kind": Identity.Kind.NODE, "name": name}
        )
        return Node.objects.create(
            identity=identity,
            name=name,
            hostname=hostname,
            peer_id=key.public.peer_id(),
            cid=key.public.cid(),
            public_key=key.public.marshal(),
        )


def ensure_admin(name: str, password: str) -> str | None:
    """Create the administrator if there is none; return the password only then."""
    if User.objects.filter(is_superuser=True, is_active=True).exists():
        return None
    create_user(name, password, admin=True)
    return password


def ensure_local_token() -> None:
    """Store an API token of the first administrator for the local command line, unless the stored one is valid."""
    path = settings.DMS_HOME.path("secrets", "cli-token")
    text = path.read_text().strip() if path.exists() else ""
    if text and ApiToken.objects.filter(token_key=text[:15], revoked_at=None).exists():
        return
    user = User.objects.filter(is_superuser=True, is_active=True).order_by("pk").first()
    if user is None:
        return
    _, text = ApiToken.objects.create(user=user, expiry=None, name=LOCAL_TOKEN_NAME)
    path.unlink(missing_ok=True)
    create_private_file(path, text)


def mute_live_warnings_if_down() -> None:
    """Do not warn of live updates that cannot be published while the site is down: no page waits for them."""
    if not is_site_running(settings.DMS_HOME):
        logging.getLogger("node.pages.live").setLevel(logging.ERROR)


def complete_superuser(user: User) -> None:
    """Give a superuser a key and the administrator's role. Before the site has a node, there is nothing to give."""
    if Node.objects.exists():
        mute_live_warnings_if_down()
        assign_role(user, ADMIN)
        ensure_local_token()


def _choose_free_name(hostname: str, key: PrivateKey) -> str:
    name = re.sub(r"[^A-Za-z0-9._-]+", "-", hostname)[:NODE_NAME_MAX] or "node"
    if Node.known.filter(name=name).exists():
        return f"{name[: NODE_NAME_MAX - 9]}-{key.public.peer_id()[-8:]}"
    return name
