"""Preparation of a start: tables, keys, node, administrator and local token.

Repeating it changes nothing. If two run at once, a lock in the home makes the second wait for the first.
"""

import os
import secrets
import socket
from collections.abc import Callable
from dataclasses import dataclass

import django
from django.apps import apps
lazy from django.conf import settings
lazy from django.utils import timezone

lazy from dmsweb.accounts.guest_rights import reconcile_guest_rights
lazy from dmsweb.accounts.roles import reconcile_roles
lazy from dmsweb.database.record import record_postgresql_database
lazy from dmsweb.database.schema import compute_release_id, migrate_if_needed
lazy from dmsweb.launch.hosts import membership
lazy from dmsweb.setup import hosts
lazy from dmsweb.setup.certificate import ensure_certificate
lazy from dmsweb.setup.registration import record_home_identity
lazy from dmsweb.setup.shared import update_shared_services
lazy from dmsweb.setup.steps import (
    ensure_admin,
    ensure_local_token,
    ensure_node,
    ensure_node_key,
    validate_broker_url,
)
lazy from dmsweb.setup.upgrade import guard_schema_upgrade, is_run_by_other_supervisor
lazy from dmsweb.setup.upgraded import record_upgrade_steps
lazy from node.hosts.rules import get_own_leader_term
lazy from node.models import Node

PASSWORD_BYTES = 15
ADMIN = "admin"


@dataclass(frozen=True, slots=True)
class PreparedSite:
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


def prepare(progress: Callable[[str], None], *, admin: bool = True, verbosity: int = 0) -> PreparedSite:
    """Create what is missing in DMS_HOME and the databases; `progress` gets a short text before each slow step.

    Without `admin`, a site without an administrator gets none. `verbosity` is that of Django's `migrate`.
    """
    if not apps.ready:
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
        django.setup()
    home = settings.DMS_HOME
    home.create()
    if os.environ.get("REDIS_URL") or os.environ.get("REDIS_URL_FILE"):
        validate_broker_url(settings.REDIS_URL, progress)
    with guard_schema_upgrade(progress):
        migrate_if_needed(progress, verbosity)
        if settings.DMS_TLS_SELF:
            ensure_certificate(home, [os.environ.get("DMS_BIND", ""), *settings.ALLOWED_HOSTS])
        record_postgresql_database(home, settings.DATABASES["default"])
        key, first_start = ensure_node_key(progress)
        node = ensure_node(key, socket.gethostname(), os.environ.get("DMS_SITE_NAME", ""))
        # The other machines follow this release, so it must be that of the site that runs.
        if get_own_leader_term() or not (
            is_run_by_other_supervisor() or membership.read(home) or hosts.has_several_hosts()
        ):
            update_shared_services()
            Node.objects.filter(pk=node.pk).update(release=compute_release_id())
        password = ensure_admin(ADMIN, secrets.token_urlsafe(PASSWORD_BYTES)) if admin else None
        reconcile_roles()
        reconcile_guest_rights()
        ensure_local_token()
        record_home_identity(hosts.load_own_node())
        record_upgrade_steps(home, timezone.now())
    return PreparedSite(
        keys={"dms": key.marshal().hex()},
        admin_password=password,
        did=node.identity.did,
        peer_id=node.peer_id,
        first_start=first_start,
        release=compute_release_id(),
    )
