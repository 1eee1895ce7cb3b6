"""Real receivers, and the worker's part of sending."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from dmsweb.accounts.mail import SITE_BACKEND
from dmsweb.accounts.models import User
from node.actors.invocation import invoke
from node.models import Delivery
from node.notice.deliveries import deliver_next_notice, list_due_channel_ids, route_new_notices
from node.notice.rules.kinds import Kind
from node.notice.services import notify_person
from tests.support.receivers import HOST, MailReceiver, WebhookReceiver
from tests.unit.dmsweb.conftest import People
from tests.unit.dmsweb.conftest import people as people  # noqa: PLC0414 - a fixture
from workers.notice.senders import send_to_channel
from workers.storage.files.web import ALLOWED_VARIABLE


def ask(people: People, name: str, path: str, **members: Any) -> dict[str, Any]:
    """Invoke a behavior as a person; a path without the first slash is one of notices."""
    whole = path if path.startswith("/") else f"/dms/notice/{path}"
    return invoke(identity=people.identity(name), path=whole, payload=members, source="rest").wire()


def raise_notice(people: People, name: str = "bob", key: str = "web", kind: Kind = Kind.FAILED) -> None:
    """Raise a notice."""
    notify_person(
        people.identity(name), kind, key=key, title=f"{key} has failed", text="Größe: 2", path="/queue/"
    )


def run_worker(later_s: float = 0) -> None:
    """Do all that a worker would do, that much later."""
    passed = timedelta(seconds=later_s)
    Delivery.objects.update(due_at=F("due_at") - passed, asked_at=F("asked_at") - passed)
    route_new_notices()
    for key in list_due_channel_ids(timezone.now()):
        while deliver_next_notice(key, send_to_channel):
            pass


@pytest.fixture
def hooks(monkeypatch: pytest.MonkeyPatch) -> Iterator[WebhookReceiver]:
    monkeypatch.setenv(ALLOWED_VARIABLE, HOST)
    with WebhookReceiver() as receiver:
        yield receiver


@pytest.fixture
def secret(people: People, hooks: WebhookReceiver) -> str:
    """The signing secret of bob's channel `ci`."""
    return ask(people, "bob", "channel/add", Name="ci", SecretURL=f"{hooks.url};v=1?key=hidden-token")[
        "Secret"
    ]


@pytest.fixture
def mails(people: People, settings: Any) -> Iterator[MailReceiver]:
    settings.EMAIL_BACKEND = SITE_BACKEND
    User.objects.filter(username="bob").update(email="bob@example.org")
    with MailReceiver() as receiver:
        ask(people, "alice", "/dms/site/settings/set", address="https://lab.example", **receiver.settings)
        yield receiver
