"""Claims, which keep two workers of a site from doing the same work.

All workers that can claim the same work share a home, and a lock on a file in its `run/claims` shows who lives: the
kernel frees it when its process ends. Work on a `Leased` row is claimed in the row, for a time and with a token that
names such a file. Other work holds a lock itself (`workers.runtime.task_locks`).
"""

import os
import secrets
import threading
from datetime import datetime, timedelta
from pathlib import Path
from typing import IO, Any, Final, Self

from django.conf import settings
from django.db import models
from django.db.models import Q, QuerySet
from django.utils import timezone

from capabilities.rules.file_locks import hold_file_lock_if_free, try_lock_file
from node.workers.stopping import Interrupted, raise_if_stopping

OWNER: Final = "worker-"
# The name and the locked file of this process, by its id and its folder: a fork is another owner.
_own: dict[tuple[int, Path], tuple[str, IO[bytes]]] = {}
_lock = threading.Lock()


class Leased(models.Model):
    """A row on which one worker at a time works. A holder whose claim another has taken changes nothing any more."""

    lease_until = models.DateTimeField(
        "claimed until",
        null=True,
        blank=True,
        editable=False,
        help_text="Until when a worker has the exclusive claim to process this row.",
    )
    lease_token = models.CharField(
        "claim token",
        max_length=64,
        blank=True,
        editable=False,
        help_text="Identifies the latest claim to process this row, and the worker that made the claim.",
    )
    # The token of the claim for which this object was loaded; empty if it was loaded without one.
    claim = ""

    class Meta:
        abstract = True

    def filter_if_claim_held(self) -> QuerySet[Self]:
        """Return this row for an UPDATE, or no row if the claim of this object is lost."""
        row = type(self)._default_manager.filter(pk=self.pk)
        return row.filter(lease_token=self.claim, lease_until__isnull=False) if self.claim else row

    def renew(self, lease_s: float, **fields: object) -> None:
        """Extend the claim and store `fields`. Raise Interrupted if it is lost."""
        if not self.filter_if_claim_held().update(
            lease_until=timezone.now() + timedelta(seconds=lease_s), **fields
        ):
            raise Interrupted

    def release(self, **fields: object) -> None:
        """Give up the claim and store `fields`, unless it is lost."""
        self.filter_if_claim_held().update(lease_until=None, **fields)


def build_unclaimed_filter(now: datetime) -> Q:
    """Return the condition for rows that a worker may claim."""
    return Q(lease_until=None) | Q(lease_until__lt=now)


def claim_row(row: QuerySet[Any], *, now: datetime, lease_s: float) -> str:
    """Claim a row with one conditional UPDATE. Return the token, or "" if the row is claimed or does not match."""
    raise_if_stopping()
    token = f"{_ensure_owner_name()}:{secrets.token_hex(8)}"
    until = now + timedelta(seconds=lease_s)
    return (
        token if row.filter(build_unclaimed_filter(now)).update(lease_until=until, lease_token=token) else ""
    )


def free_abandoned_claims(rows: QuerySet[Any]) -> None:
    """Free the claims on these rows whose workers have ended. The workers must be of this home."""
    tokens = rows.exclude(lease_until=None).order_by().values_list("lease_token", flat=True)
    if abandoned := [token for token in tokens if _has_ended(token.partition(":")[0])]:
        rows.filter(lease_token__in=abandoned).update(lease_until=None)


def detect_ended_workers() -> bool:
    """Say, once, that a worker of this home has ended. That costs no query, so every sweep can ask."""
    return any([_has_ended(path.name) for path in _get_claims_folder().glob(f"{OWNER}*")])  # noqa: C419 - it clears each


def abandon_own_claims() -> None:
    """Let the claims of this process count as abandoned, as its end would."""
    with _lock:
        if owner := _own.pop((os.getpid(), _get_claims_folder()), None):
            owner[1].close()


def _get_claims_folder() -> Path:
    path: Path = settings.DMS_HOME.path("run", "claims")
    return path


def _ensure_owner_name() -> str:
    with _lock:
        place = os.getpid(), _get_claims_folder()
        while place not in _own:
            name = f"{OWNER}{secrets.token_hex(8)}"
            try:
                if file := try_lock_file(place[1] / name):
                    _own[place] = name, file
            except OSError:
                return ""  # the disk is full, and this claim may be for a stop that frees it
        return _own[place][0]


def _has_ended(owner: str) -> bool:
    """Say whether nobody holds the file of an owner, and delete it then. A claim of an earlier release names none."""
    if not owner.startswith(OWNER) or not owner.removeprefix(OWNER).isalnum():
        return True
    with hold_file_lock_if_free(_get_claims_folder() / owner) as acquired:
        return acquired
