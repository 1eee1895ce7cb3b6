"""Reads filtered entries of the audit log without loading all of it."""

import json
from collections.abc import Iterable, Iterator
from datetime import UTC
from typing import Any

from django.db.models import Q
from django.utils import timezone

from capabilities.models import AuditEntry, Identity
from capabilities.rules.times import parse_time_or_span

# The columns of an entry that readers get and that its seal covers.
COLUMNS = (
    "id",
    "at",
    "actor",
    "path",
    "outcome",
    "reason",
    "source",
    "remote_addr",
    "request",
    "token_chain",
    "changes",
)


def iter_audit_entries(
    *,
    who: str = "",
    path: str = "",
    about: str = "",
    outcome: str | None = None,
    since: str = "",
    until: str = "",
    newest_first: bool = False,
    limit: int = 0,
) -> Iterator[dict[str, Any]]:
    """Yield entries as JSON objects.

    `path` includes everything below it. `about` is the key or name of something that was requested or changed. Raises
    Refusal for an invalid time.
    """
    rows = AuditEntry.objects.order_by("-id" if newest_first else "id")
    if who:
        rows = rows.filter(actor=who)
    if path:
        rows = rows.filter(build_path_filter(path))
    if about:
        rows = rows.filter(build_mention_filter(about))
    if outcome:
        rows = rows.filter(outcome=outcome)
    now = timezone.now()
    if since:
        rows = rows.filter(at__gte=parse_time_or_span("since", since, now))
    if until:
        rows = rows.filter(at__lt=parse_time_or_span("until", until, now))
    records = rows.values(*COLUMNS, "seal")
    for row in (records[:limit] if limit else records).iterator(chunk_size=1_000):
        yield row | {"at": row["at"].astimezone(UTC).isoformat()}


def load_names_by_did(dids: Iterable[str]) -> dict[str, str]:
    """Return the names of the people and sites with these DIDs, if they have one."""
    rows = Identity.objects.filter(did__in=set(dids)).exclude(name="")
    return dict(rows.values_list("did", "name"))


def build_path_filter(path: str) -> Q:
    """Return a filter for the entries of a behavior and everything below its path."""
    return Q(path=path) | Q(path__startswith=f"{path.rstrip('/')}/")


def build_mention_filter(key: str) -> Q:
    """Return a filter for the entries whose request or changes name this key."""
    quoted = json.dumps(key)
    return Q(request__icontains=quoted) | Q(changes__icontains=quoted)


def build_command_filter(text: str) -> Q:
    """Return a filter for the entries that mention this text as their command, or as one of its arguments."""
    is_mentioned = Q(request__Command__icontains=json.dumps(text)) | Q(request__Command__iexact=text)
    return Q(request__has_key="Command") & is_mentioned
