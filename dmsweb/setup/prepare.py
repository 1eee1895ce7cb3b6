"""Preparation of a start: tables, keys, node, administrator and local token.

Repeating it changes nothing. If two run at once, a lock in the home makes the second wait for the first.
"""

from __future__ import annotations

import os
import secrets
import socket
from collections.abc import Callable
from dataclasses import dataclass

import django
from django.apps import apps

PASSWORD_BYTES = 15
ADMIN = "admin"


@dataclass(frozen=True, slots=True)
class Prepared:
    """The result of the preparation for the supervisor.

    `keys` has the private keys by name, in libp2p's format as hex. `admin_password` is set only at the start that
    created the administrator.
    """

    keys: dict[str, str]
    admin_password: str | None
    did: str
    peer_id: str
    first_start: bool
    release: str


def prepare(progress: Callable[[str], None], *, admin: bool = True, verbosity: int = 0) -> Prepared:
    """Create what is missing in DMS_HOME and the databases; `progress` gets a short text before each slow step.

    Without `admin`, a site without an administrator gets none. `verbosity` is that of Django's `migrate`.
    """
    if not apps.ready:
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
        django.setup()
    # Modules with models can only be imported after django.setup().
    from django.conf import settings
    from django.utils import timezone

    from dmsweb.accounts.roles import roles_ensure
    from dmsweb.database.record import note
    from dmsweb.database.schema import migrate_if_needed, release
    from dmsweb.launch.hosts import membership
    from dmsweb.setup import hosts
    from dmsweb.setup.certificate import certificate_ensure
    from dmsweb.setup.entering import identity_note
    from dmsweb.setup.steps import admin_ensure, broker_check, key_ensure, local_token_ensure, node_ensure
    from dmsweb.setup.upgrade import beside_supervisor, upgrading
    from dmsweb.setup.upgraded import upgrade_note
    from node.hosts.rules.lease import get_own_leader_term
    from node.models import Node

    home = settings.DMS_HOME
    home.create()
    if os.environ.get("REDIS_URL") or os.environ.get("REDIS_URL_FILE"):
        broker_check(settings.REDIS_URL, progress)
    with upgrading(progress):
        migrate_if_needed(progress, verbosity)
        if settings.DMS_TLS_SELF:
            certificate_ensure(home)
        note(home, settings.DATABASES["default"])
        key, first_start = key_ensure(progress)
        node = node_ensure(key, socket.gethostname(), os.environ.get("DMS_SITE_NAME", ""))
        # The other machines follow this release, so it must be that of the site that runs.
        if get_own_leader_term() or not (beside_supervisor() or membership.read(home) or hosts.has_several()):
            Node.objects.filter(pk=node.pk).update(release=release())
        password = admin_ensure(ADMIN, secrets.token_urlsafe(PASSWORD_BYTES)) if admin else None
        roles_ensure()
        local_token_ensure()
        identity_note(hosts.own_node())
        upgrade_note(home, timezone.now())
    return Prepared(
        keys={"dms": key.marshal().hex()},
        admin_password=password,
        did=node.identity.did,
        peer_id=node.peer_id,
        first_start=first_start,
        release=release(),
    )
