"""Writes notices. Call these functions inside the transaction that stores the cause, in any process of any node.

The same kind and `key` tell a person only once, so a sweep may call them again and again. Titles and texts leave the
site: they must not quote logs, variables or anything else that may hold a secret.
"""

import hashlib
from collections.abc import Iterable
from datetime import datetime
from textwrap import shorten
from typing import Final

from django.db.models import QuerySet
from django.utils import timezone

from capabilities.models import Identity
from node.notices.models import Channel, Notice
from node.notices.rules import Kind, Way
from node.notices.selectors import format_notices_group, list_operators
from node.pages.live import publish_live_update
from node.wake import NETWORK_QUEUE, enqueue_on_commit

SWEEP: Final = "workers.notice.tasks.sweep"
KEY_MAX: Final = 200
TITLE_MAX: Final = 200
PATH_MAX: Final = 500
TEXT_MAX: Final = 2000


def notify_person(
    to: Identity | None, kind: Kind, *, key: str, title: str, text: str = "", path: str = ""
) -> None:
    """Tell a person, unless they were told already. Other sites and nodes have no account, and get nothing.

    `key` names the cause, such as a deployment's id and its version. `path` is a page of this site.
    """
    if to is not None and to.user_id is not None and not _filter_by_cause(kind, key).filter(to=to).exists():
        _create_notices([to], kind, key, title, text, path)


def notify_operators(kind: Kind, *, key: str, title: str, text: str = "", path: str = "") -> None:
    """Tell the operators and admins, unless somebody was told already. The arguments are those of `notify`."""
    if not _filter_by_cause(kind, key).exists():
        _create_notices(list_operators(), kind, key, title, text, path)


def notify_uninformed_operators(kind: Kind, *, key: str, title: str, text: str = "", path: str = "") -> None:
    """Tell those operators who have no notice of this cause yet, as owners of work may have."""
    informed = set(_filter_by_cause(kind, key).values_list("to", flat=True))
    _create_notices(
        [person for person in list_operators() if person.pk not in informed], kind, key, title, text, path
    )


def mark_cause_resolved(kind: Kind, *, key: str) -> None:
    """Note that a cause has ended, so that it makes a new notice when it comes back."""
    _clear_keys(_filter_by_cause(kind, key))


def mark_causes_resolved_except(kind: Kind, *, keys: Iterable[str], prefix: str = "") -> None:
    """Note that of all causes whose key begins with `prefix`, only `keys` still last."""
    lasting = Notice.objects.filter(kind=kind, key__startswith=prefix).exclude(key="")
    _clear_keys(lasting.exclude(key__in=[_shorten_key(key) for key in keys]))


def mark_notices_read(person: Identity, notices: QuerySet[Notice], now: datetime) -> int:
    """Mark notices of a person as read. Return how many of them were unread."""
    marked = notices.filter(to=person, read_at=None).update(read_at=now)
    publish_live_update(format_notices_group(person.pk))
    return marked


def _clear_keys(notices: QuerySet[Notice]) -> None:
    # Sweeps call this all the time, and with SQLite an update waits for other writers even if it changes no row.
    if notices.exists():
        notices.update(key="")


def _shorten_key(key: str) -> str:
    if len(key) <= KEY_MAX:
        return key
    digest = hashlib.sha256(key.encode()).hexdigest()
    return key[: KEY_MAX - len(digest)] + digest


def _filter_by_cause(kind: Kind, key: str) -> QuerySet[Notice]:
    # The second condition lets the database use the index of `notice_once`.
    return Notice.objects.filter(kind=kind, key=_shorten_key(key)).exclude(key="")


def _create_notices(people: list[Identity], kind: Kind, key: str, title: str, text: str, path: str) -> None:
    # A title becomes a mail's subject, which has one line. PostgreSQL stores no NUL.
    title = shorten(title.replace("\0", ""), TITLE_MAX, placeholder="…")
    path = path if len(path) <= PATH_MAX else ""
    text = text.replace("\0", "")[:TEXT_MAX]
    rows = [
        Notice(to=person, kind=kind, key=_shorten_key(key), title=title, text=text, path=path)
        for person in people
    ]
    bells = Channel.objects.filter(owner__in=people, way=Way.BELL)
    silent = {bell.owner_id for bell in bells if not (bell.on and bell.accepts_kind(kind))}
    for row in rows:
        row.read_at = timezone.now() if row.to_id in silent else None
    if rows:
        Notice.objects.bulk_create(rows, ignore_conflicts=True)
        publish_live_update(*(format_notices_group(person.pk) for person in people))
        enqueue_on_commit(SWEEP, queue=NETWORK_QUEUE)
