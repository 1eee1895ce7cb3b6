"""Writes notices. Call these functions inside the transaction that stores the cause, in any process of any node.

The same kind and `key` tell a person only once, so a sweep may call them again and again. Titles and texts leave the
site: they must not quote logs, variables or anything else that may hold a secret.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from datetime import datetime
from textwrap import shorten
from typing import Final

from django.db.models import QuerySet
from django.utils import timezone

from capabilities.models import Identity
from node.notice.models import Channel, Notice
from node.notice.rules.kinds import Kind, Way
from node.notice.selectors import live_group, operators
from node.pages.live import changed
from node.wake import NETWORK, wake

SWEEP: Final = "workers.notice.tasks.sweep"
KEY_MAX: Final = 200
TITLE_MAX: Final = 200
PATH_MAX: Final = 500
TEXT_MAX: Final = 2000


def notify(to: Identity | None, kind: Kind, *, key: str, title: str, text: str = "", path: str = "") -> None:
    """Tell a person, unless they were told already. Other sites and nodes have no account, and get nothing.

    `key` names the cause, such as a deployment's id and its version. `path` is a page of this site.
    """
    if to is not None and to.user_id is not None and not _about(kind, key).filter(to=to).exists():
        _write([to], kind, key, title, text, path)


def notify_operators(kind: Kind, *, key: str, title: str, text: str = "", path: str = "") -> None:
    """Tell the operators and admins, unless somebody was told already. The arguments are those of `notify`."""
    if not _about(kind, key).exists():
        _write(operators(), kind, key, title, text, path)


def notify_uninformed_operators(kind: Kind, *, key: str, title: str, text: str = "", path: str = "") -> None:
    """Tell those operators who have no notice of this cause yet, as owners of work may have."""
    informed = set(_about(kind, key).values_list("to", flat=True))
    _write([person for person in operators() if person.pk not in informed], kind, key, title, text, path)


def mended(kind: Kind, *, key: str) -> None:
    """Note that a cause has ended, so that it makes a new notice when it comes back."""
    _release(_about(kind, key))


def mended_except(kind: Kind, *, keys: Iterable[str], prefix: str = "") -> None:
    """Note that of all causes whose key begins with `prefix`, only `keys` still last."""
    lasting = Notice.objects.filter(kind=kind, key__startswith=prefix).exclude(key="")
    _release(lasting.exclude(key__in=[_stored(key) for key in keys]))


def notices_read(person: Identity, notices: QuerySet[Notice], now: datetime) -> int:
    """Mark notices of a person as read. Return how many of them were unread."""
    marked = notices.filter(to=person, read_at=None).update(read_at=now)
    changed(live_group(person.pk))
    return marked


def _release(notices: QuerySet[Notice]) -> None:
    # Sweeps call this all the time, and with SQLite an update waits for other writers even if it changes no row.
    if notices.exists():
        notices.update(key="")


def _stored(key: str) -> str:
    if len(key) <= KEY_MAX:
        return key
    digest = hashlib.sha256(key.encode()).hexdigest()
    return key[: KEY_MAX - len(digest)] + digest


def _about(kind: Kind, key: str) -> QuerySet[Notice]:
    # The second condition lets the database use the index of `notice_once`.
    return Notice.objects.filter(kind=kind, key=_stored(key)).exclude(key="")


def _write(people: list[Identity], kind: Kind, key: str, title: str, text: str, path: str) -> None:
    # A title becomes a mail's subject, which has one line. PostgreSQL stores no NUL.
    title = shorten(title.replace("\0", ""), TITLE_MAX, placeholder="…")
    path = path if len(path) <= PATH_MAX else ""
    text = text.replace("\0", "")[:TEXT_MAX]
    rows = [Notice(to=one, kind=kind, key=_stored(key), title=title, text=text, path=path) for one in people]
    bells = Channel.objects.filter(owner__in=people, way=Way.BELL)
    silent = {bell.owner_id for bell in bells if not (bell.on and bell.wants(kind))}
    for row in rows:
        row.read_at = timezone.now() if row.to_id in silent else None
    if rows:
        Notice.objects.bulk_create(rows, ignore_conflicts=True)
        changed(*(live_group(one.pk) for one in people))
        wake(SWEEP, queue=NETWORK)
