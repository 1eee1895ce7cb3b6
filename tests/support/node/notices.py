"""Raise notices, and send them as the worker does."""

from datetime import timedelta
from typing import Any

from django.db.models import F
from django.utils import timezone

from node.actors.invocation import invoke
from node.models import Delivery
from node.notices.channels import deliver_next_notice, list_due_channel_ids, route_new_notices
from node.notices.rules import Kind
from node.notices.services import notify_person
from tests.support.web.people import People
from workers.notices.senders import send_to_channel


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
