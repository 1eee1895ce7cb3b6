"""Keeps a restore from bringing back access that was removed after the backup.

The database that a restore replaces knows what was removed. Credentials, shares and accounts that it no longer allows
are ended in the restored one, too. Whatever else may have come back is named: signed rights, whose revocation needs the
site's key, and everything if no such database exists.

The site does not run, so this changes rows directly.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, Final, TypedDict

from allauth.usersessions.models import UserSession
from django.contrib.sessions.models import Session
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections
from django.db.models import Q, QuerySet

from capabilities.models import Anchor, AuditEntry, Token
from capabilities.people.models import Membership, RoleHolding, TeamMembership
from deployments.models import Access, Deployment, Hook, ServiceToken, Sharing, SubnetClient, WebAddress
from dmsweb.accounts.models import ApiToken, PersonInvitation, User
from dmsweb.backup.databases import get_database_vendor
from dmsweb.home import Home
from node.models import Computer, GuestAgreement, Invitation, Peer
from node.notices.models import Channel

ALIAS: Final = "replaced"
# A busy site writes to its audit log while the backup is made.
ENTRIES_COMPARED: Final = 1_000
Rows = QuerySet[Any]
Grants = set[tuple[object, ...]]


class AccessReport(TypedDict):
    """The names of the access in a backup, by kind.

    `ended` has what the replaced site had removed, and stays removed. `to_review` is valid, and may have been removed.
    """

    ended: dict[str, list[str]]
    to_review: dict[str, list[str]]


@dataclass(frozen=True, slots=True)
class AccessKind:
    """Rows that let somebody in. A row counts as removed if no valid row has its `fields` any more."""

    label: str
    valid: Rows
    fields: tuple[str, ...]
    end: Callable[[Rows], object] | None = QuerySet.delete


@dataclass(frozen=True, slots=True)
class ReplacedAccess:
    """The access that the replaced database allows at `now`, by kind, and its last audit entries before the backup."""

    now: datetime
    backup_at: datetime
    grants: dict[str, Grants]
    audited_at: frozenset[datetime]


def _list_access_kinds(now: datetime) -> list[AccessKind]:
    unexpired = Q(expires_at=None) | Q(expires_at__gt=now)
    private = {"access": Access.LOGIN, "link_digest": "", "link_ends_at": None, "deployment": None}
    trusting = (Anchor.Kind.ROOT, Anchor.Kind.REQUIRE, Anchor.Kind.ADMITTED)
    return [
        AccessKind("accounts", User.objects.filter(is_active=True), ("pk",), _disable_accounts),
        AccessKind("passwords", User.objects.filter(is_active=True), ("pk", "password"), None),
        AccessKind("browser logins", UserSession.objects.all(), ("session_key",), _end_logins),
        AccessKind(
            "API tokens",
            ApiToken.objects.filter(Q(expiry=None) | Q(expiry__gt=now), revoked_at=None),
            ("digest",),
            lambda rows: rows.update(revoked_at=now, expiry=now),
        ),
        AccessKind("joined computers", Computer.objects.all(), ("endpoint_key", "token_key")),
        AccessKind(
            "agreements with guests",
            GuestAgreement.objects.filter(unexpired, ended_at=None),
            ("pk",),
            # The running site then revokes the guest's tokens and stops the work, as after any expiry.
            lambda rows: rows.update(expires_at=now),
        ),
        AccessKind("service tokens", ServiceToken.objects.filter(unexpired), ("digest",)),
        AccessKind("deploy hooks", Hook.objects.filter(unexpired), ("digest",)),
        AccessKind("notification channels", Channel.objects.exclude(sealed=None), ("pk",)),
        AccessKind(
            "connected computers",
            SubnetClient.objects.filter(unexpired),
            ("pk",),
            lambda rows: rows.update(expires_at=now),
        ),
        AccessKind(
            "publications",
            WebAddress.objects.exclude(access=Access.LOGIN),
            ("pk", "access", "link_digest"),
            lambda rows: rows.update(**private, published_by=None),
        ),
        AccessKind("shares", Sharing.objects.all(), ("deployment", "identity", "level")),
        AccessKind(
            "shares with teams",
            Deployment.objects.exclude(team=None),
            ("pk", "team", "team_level"),
            lambda rows: rows.update(team=None),
        ),
        AccessKind("team members", TeamMembership.objects.all(), ("team", "identity", "role")),
        AccessKind("organisation members", Membership.objects.all(), ("pk", "level"), None),
        AccessKind(
            "invitations of people", PersonInvitation.objects.filter(unexpired, used_at=None), ("pk",)
        ),
        AccessKind(
            "invitations of sites and machines",
            Invitation.objects.filter(unexpired, used_at=None, ended_at=None),
            ("pk",),
            lambda rows: rows.update(ended_at=now),
        ),
        AccessKind("roles", RoleHolding.objects.all(), ("identity", "role"), None),
        AccessKind(
            "granted capabilities",
            Token.objects.filter(
                unexpired, revoked_at=None, action="delegate", holding=None, former_holding=None
            ),
            ("pk",),
            None,
        ),
        AccessKind("anchors", Anchor.objects.filter(unexpired, kind__in=trusting), ("kind", "key"), None),
        AccessKind("sites", Peer.objects.filter(blocked_at=None, left_at=None), ("did",), None),
    ]


def _disable_accounts(accounts: Rows) -> None:
    """Disable the accounts, except the last administrators: their successors are not in the backup."""
    if not User.objects.filter(is_active=True, is_superuser=True).exclude(pk__in=accounts).exists():
        accounts = accounts.filter(is_superuser=False)
    accounts.update(is_active=False)


def _end_logins(logins: Rows) -> None:
    Session.objects.filter(pk__in=logins.values("session_key")).delete()
    logins.delete()


def read_replaced_access(home: Home, backup_at: datetime, now: datetime) -> ReplacedAccess:
    """Read the database of the site in `home`. Kinds that it lacks, or that cannot be read, are left out."""
    grants: dict[str, Grants] = {}
    audited_at: set[datetime] = set()
    with _connect_to_replaced_database(home) as alias, suppress(DatabaseError):
        if alias:
            audited_at.update(_list_audit_times(backup_at).using(alias)[:ENTRIES_COMPARED])
            for kind in _list_access_kinds(now):
                with suppress(DatabaseError):  # an earlier release may lack the table
                    grants[kind.label] = set(kind.valid.using(alias).order_by().values_list(*kind.fields))
    return ReplacedAccess(now, backup_at, grants, frozenset(audited_at))


@contextmanager
def _connect_to_replaced_database(home: Home) -> Iterator[str]:
    """Yield the alias of the database that the restore will replace; empty if there is none."""
    if get_database_vendor() == "postgresql":
        yield DEFAULT_DB_ALIAS
        return
    # The settings name the file in the folder where the backup is prepared.
    replaced = connections[DEFAULT_DB_ALIAS].copy(ALIAS)
    replaced.settings_dict["NAME"] = file = home.path("db", Path(replaced.settings_dict["NAME"]).name)
    connections[ALIAS] = replaced
    try:
        yield ALIAS if file.exists() else ""
    finally:
        replaced.close()
        del connections[ALIAS]


def end_removed_access(replaced: ReplacedAccess) -> AccessReport:
    """End the access in the restored database that the replaced one had removed, and report what may have come back."""
    # Another site, or an older state of this one, lacks rows that nobody has removed.
    is_later_state = not replaced.audited_at.isdisjoint(_list_audit_times(replaced.backup_at)[:1])
    report = AccessReport(ended={}, to_review={})
    for kind in _list_access_kinds(replaced.now):
        allowed = replaced.grants.get(kind.label) if is_later_state else None
        rows = kind.valid.values_list("pk", *kind.fields)
        doubtful = kind.valid.filter(pk__in=[row[0] for row in rows if row[1:] not in (allowed or ())])
        names = {row.pk: str(row) for row in doubtful}
        if names and allowed is not None and kind.end is not None:
            kind.end(doubtful)
            left = set(doubtful.values_list("pk", flat=True))
            if ended := [names.pop(key) for key in list(names) if key not in left]:
                report["ended"][kind.label] = sorted(ended)
        if names:
            report["to_review"][kind.label] = sorted(names.values())
    return report


def _list_audit_times(until: datetime) -> QuerySet[AuditEntry, datetime]:
    return AuditEntry.objects.filter(at__lte=until).order_by("-pk").values_list("at", flat=True)
