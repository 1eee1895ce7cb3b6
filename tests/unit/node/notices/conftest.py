"""Real receivers, and the worker's part of sending."""

from collections.abc import Iterator
from typing import Any

import pytest

from dmsweb.accounts.mail import SITE_BACKEND
from dmsweb.accounts.models import User
from tests.support.node.notices import ask
from tests.support.receivers import HOST, MailReceiver, WebhookReceiver
from tests.support.web.people import People
from tests.support.web.people import people as people  # noqa: PLC0414 - a fixture
from workers.uploads.web import ALLOWED_VARIABLE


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
    settings.MAILERS = {"default": {"BACKEND": SITE_BACKEND}}
    User.objects.filter(username="bob").update(email="bob@example.org")
    with MailReceiver() as receiver:
        ask(people, "alice", "/dms/site/settings/set", address="https://lab.example", **receiver.settings)
        yield receiver
