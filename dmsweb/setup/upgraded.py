"""Finds out from which release a site comes, and which steps of the upgrade apply to it. `doctor` reads the note."""

import json
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from itertools import chain
from typing import Final

from allauth.mfa.models import Authenticator
from django.conf import settings
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.people.models import RoleHolding
from capabilities.rules.atomic_files import create_private_file
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_context
from deployments.bids.services.rounds import REQUEST
from deployments.consent.selectors import resolve_allowed_sites
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.replica_expansion import list_shared_writer_warnings
from deployments.images.selectors import list_instance_images
from deployments.models import (
    Allocation,
    Deployment,
    Job,
    Schedule,
    Secret,
    Sharing,
    Transfer,
    Version,
    WebAddress,
)
from deployments.rules.consent import Machines
from deployments.rules.images import OWN
from deployments.rules.ports import close_ports
from deployments.rules.states import UNFINISHED
from deployments.secrets.rules.masking import can_mask
from deployments.secrets.services import add_registry_logins, unseal_stored_secret
from deployments.versions.pending_work import list_pending_work
from deployments.versions.selectors import find_readable_ensemble
from deployments.volumes.checks import list_missing_external_volumes
from dmsweb.accounts.models import ApiToken, User
from dmsweb.home import Home
from dmsweb.launch.doctor.upgrade import NOTE, list_upgrade_steps_since
from node.allowances.rules import PUBLIC_PORTS, build_image_allowance, has_allowance
from node.images.rules import resolve_image_ids
from node.models import Allowance, Image, LoggerSettings, Node, Peer, SiteSettings, Volume
from node.peers.selectors.agreements import list_sites_allowing
from node.peers.services.network import has_libp2p_only_peer

# The site cannot tell that somebody has taken a step, so it names the steps for a while.
SHOWN_FOR: Final = timedelta(days=30)
FIRST: Final = "0001_initial"
# The first migration of `deployments` that each release lacks, from the oldest release on.
FIRST_MISSING_MIGRATION: Final = {
    "0.1": "0018_manifest_from_rows",
    "0.2": "0036_person_of_a_job",
    "0.3": "0068_release_0_4",
    "0.4": "0069_release_0_5",
    "0.5": "0071_release_0_6",
    "0.6": "0074_progress_timeout",
    "0.7": "0092_release_0_8",
}
SUPPLIES: Final = (
    "DMS_OPEN_CONNECTIONS_MAX",
    "DMS_LOG_FOLLOWERS_MAX",
    "DMS_EXEC_SESSIONS_MAX",
    "DMS_LIVE_SOCKETS_MAX",
    "DMS_QUEUE_MAX",
    "DMS_IMAGES_MAX_BYTES",
    "DMS_VM_IMAGES_MAX_BYTES",
    "DMS_VM_IMAGES_MAX_COUNT",
)

# A sign gets the time of the upgrade. It returns the names of the things that need the step, or only whether any do.
Sign = Callable[[datetime], Iterable[str] | bool]


def _filter_older_deployments(upgraded_at: datetime) -> QuerySet[Deployment]:
    """Return the unfinished deployments of this site's people that have had no new version since the upgrade."""
    return Deployment.objects.filter(
        status__in=UNFINISHED, job__isnull=True, created_at__lt=upgraded_at
    ).exclude(version__number__gt=1, version__created_at__gt=upgraded_at)


def _list_matching_deployments(pattern: str, upgraded_at: datetime) -> Iterable[str]:
    """Return the older deployments whose ensemble, as JSON, has the pattern."""
    documents = _filter_older_deployments(upgraded_at).values_list("name", "version__ensemble")
    return (name for name, ensemble in documents.iterator() if re.search(pattern, json.dumps(ensemble)))


def _list_shared_writers(upgraded_at: datetime) -> Iterable[str]:
    for name, version_id in _filter_older_deployments(upgraded_at).values_list("name", "version"):
        if (ensemble := find_readable_ensemble(version_id)) and list_shared_writer_warnings(ensemble):
            yield name


def _has_managers(upgraded_at: datetime) -> bool:
    older = _filter_older_deployments(upgraded_at)
    return (
        Sharing.objects.filter(deployment__in=older, level="manage").exists()
        or older.filter(team__isnull=False, team_level="manage").exists()
        or ApiToken.objects.filter(created__lt=upgraded_at, deployment__gt="", revoked_at=None).exists()
    )


def _filter_older_guests(upgraded_at: datetime) -> QuerySet[Allocation]:
    """Return the instances that other sites had here before the upgrade, and that run or may start again."""
    return Allocation.objects.filter(
        deployment__job__isnull=False,
        deployment__status__in=UNFINISHED,
        current=True,
        created_at__lt=upgraded_at,
    )


def _list_guests_with_open_ports(upgraded_at: datetime) -> Iterable[str]:
    return (
        row.deployment.name
        for row in _filter_older_guests(upgraded_at).exclude(ports=[]).select_related("deployment", "node")
        if close_ports(row.ports) != row.ports and PUBLIC_PORTS not in row.node.allowances
    )


def _list_unoffered_guest_images(upgraded_at: datetime) -> Iterator[str]:
    """Yield the names of the images that guests use, and that a machine's owner has added by hand."""
    for node in Node.objects.all():
        own = dict(Image.objects.filter(node=node, brought=False).values_list("image_id", "names"))
        used = list_instance_images(_filter_older_guests(upgraded_at).filter(node=node))
        for image_id in resolve_image_ids(used, own):
            names = own[image_id]
            if not any(
                name.startswith(OWN) or has_allowance(node.allowances, build_image_allowance(name))
                for name in names
            ):
                yield from names[:1]


def _list_short_secrets(upgraded_at: datetime) -> Iterator[str]:
    """Yield the names of the stored secrets that logs cannot mask."""
    for name, sealed in Secret.objects.filter(changed_at__lt=upgraded_at).values_list("name", "sealed"):
        with suppress(Refusal):  # a secret that cannot be read must not keep the site from starting
            if not can_mask(unseal_stored_secret(sealed).data):
                yield name


def _list_orphaned_tokens(upgraded_at: datetime) -> Iterable[str]:
    """Return the valid API tokens that have outlived the token that created them."""
    valid = ApiToken.objects.filter(revoked_at=None).exclude(expiry__lt=timezone.now())
    orphans = valid.exclude(made_with="").exclude(made_with__in=valid.values("token_key"))
    return map(str, orphans.select_related("user"))


def _list_work_without_acceptance(_: datetime) -> Iterable[str]:
    """Return the work that has a start ahead, and may no longer use one of the sites that lend to this one."""
    lenders = list_sites_allowing(REQUEST, time.time_ns())
    for work in list_pending_work() if lenders else ():
        row = work.by
        if row.machines == Machines.ANY:
            ensemble = add_registry_logins(row.owner, work.ensemble)
            allowed = resolve_allowed_sites(row.owner, Machines.ANY, row.team_id, ensemble)
            if not allowed.own_only and not all(map(allowed.allows, lenders)):
                yield f"{work} of {row.owner}"


def _list_work_with_unknown_keys(upgraded_at: datetime) -> Iterable[str]:
    """Return the deployments and schedules whose text would be refused if somebody submitted it again."""
    deployments = (
        _filter_older_deployments(upgraded_at).filter(series="").values_list("name", "version__source")
    )
    schedules = Schedule.objects.values_list("name", "source")
    for name, source in chain(deployments.iterator(), schedules.iterator()):
        if parse_ensemble(source).errors and not parse_ensemble(source, stored=True).errors:
            yield name


def _list_work_without_external_volumes(_: datetime) -> Iterable[str]:
    return (
        str(work)
        for work in list_pending_work()
        if list_missing_external_volumes(work.by.owner, work.ensemble)
    )


def _has_run_scripts(upgraded_at: datetime) -> bool:
    own = Version.objects.filter(deployment__job__isnull=True, created_at__lt=upgraded_at)
    ensembles = own.values_list("ensemble", flat=True).iterator()
    return any('"python": {' in json.dumps(ensemble) for ensemble in ensembles)


SIGNS: Final[Mapping[str, Sign]] = {
    "scripts": _has_run_scripts,
    "rejected_locations": partial(_list_matching_deployments, r'"reject": \[\{'),
    "mlflow": partial(_list_matching_deployments, r"mlflow server .*--allowed-hosts '\*'"),
    "worker_nodes": lambda at: Node.objects.filter(site="", left_at=None, created_at__lt=at).count() > 1,
    "passkeys": lambda at: Authenticator.objects.filter(type="webauthn", created_at__lt=at).exists(),
    "guest_ports": _list_guests_with_open_ports,
    "guest_images": _list_unoffered_guest_images,
    "short_secrets": _list_short_secrets,
    "orphaned_tokens": _list_orphaned_tokens,
    "unaccepted_sites": _list_work_without_acceptance,
    "unknown_keys": _list_work_with_unknown_keys,
    "missing_external_volumes": _list_work_without_external_volumes,
    "operators": lambda _: RoleHolding.objects.filter(role__name="operator").exists(),
    "moved_volumes": lambda at: Transfer.objects.filter(
        update__isnull=False, state="done", created_at__lt=at
    ).values_list("name", flat=True),
    "shared_service": lambda _: settings.DMS_HOME.is_service_home and connection.vendor == "postgresql",
    "mail": lambda _: "DMS_EMAIL_HOST" in os.environ or SiteSettings.objects.exclude(mail_host="").exists(),
    "admitted_sites": lambda _: Peer.objects.filter(
        did__in=[guest_did for guest_did, _ in get_site_context().agreements.admitted]
    ).values_list("name", flat=True),
    "other_sites": lambda _: Peer.objects.exists(),
    "libp2p_only_sites": lambda _: has_libp2p_only_peer(),
    "contracts": partial(_list_matching_deployments, r'"contracts": \{"'),
    "redeploy": partial(_list_matching_deployments, r'"failure_recovery": "redeploy"'),
    "several_containers": partial(_list_matching_deployments, r'"executor": "docker".*"executor": "docker"'),
    "redundancy": partial(_list_matching_deployments, r'"redundancy": [1-9]'),
    "disputed_volumes": lambda _: Volume.objects.filter(disputed=True).values_list("name", flat=True),
    "shared_writers": _list_shared_writers,
    "unnamed_volumes": lambda _: Volume.objects.exclude(deployment_name="").values_list(
        "deployment_name", flat=True
    ),
    "managers": _has_managers,
    "published": lambda at: (
        WebAddress.objects.filter(created_at__lt=at)
        .exclude(access="login")
        .values_list("deployment_name", flat=True)
    ),
    "supplies": lambda _: (name for name in SUPPLIES if name in os.environ),
    "provider_groups": lambda _: (
        "DMS_OIDC_GROUPS" in os.environ or SiteSettings.objects.filter(login_groups__gt="").exists()
    ),
    "guests": lambda at: Job.objects.filter(
        deployment__status__in=UNFINISHED, deployment__created_at__lt=at
    ).exists(),
    "otlp": lambda _: LoggerSettings.objects.filter(apm_lines_only=True).exists(),
    "allowances": lambda _: Allowance.objects.exists(),
    "people": lambda at: User.objects.filter(date_joined__lt=at).count() > 1,
}


def find_recent_upgrade(now: datetime) -> tuple[str, datetime] | None:
    """Return the oldest release that the site has left within `SHOWN_FOR`, and when it did.

    A site has run a release if its first node is older than a migration that this release lacks. Rows that are older
    than all migrations were moved here from another database, whose history is unknown.
    """
    recorded = MigrationRecorder(connection).migration_qs.filter(app="deployments")
    applied: dict[str, datetime] = dict(recorded.values_list("name", "applied"))
    born = Node.objects.order_by("created_at").values_list("created_at", flat=True).first()
    if born is None or FIRST not in applied or born < applied[FIRST]:
        return None
    left = ((release, applied[name]) for release, name in FIRST_MISSING_MIGRATION.items() if name in applied)
    return next(((release, at) for release, at in left if born < at and now - at < SHOWN_FOR), None)


def record_upgrade_steps(home: Home, now: datetime) -> None:
    """Write down which steps apply, or remove the note if there was no recent upgrade."""
    home.path(*NOTE).unlink(missing_ok=True)
    if (upgrade := find_recent_upgrade(now)) is None:
        return
    release, upgraded_at = upgrade
    signs: dict[str, list[str]] = {}
    for sign in (step.sign for step in list_upgrade_steps_since(release) if step.sign):
        affected = SIGNS[sign](upgraded_at)
        names = [] if isinstance(affected, bool) else sorted(set(affected))
        if affected is True or names:
            signs[sign] = names
    note = {"release": release, "day": f"{upgraded_at:%Y-%m-%d}", "signs": signs}
    create_private_file(home.path(*NOTE), json.dumps(note))
