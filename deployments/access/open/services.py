"""Tickets for connections to a port of an allocation. A ticket is a signed text; no row stores it.

It allows any number of connections for a while, because a program opens many. Each connection is checked again: the
ticket says only who asked for which port, and that the audit log has an entry about it.
"""

from __future__ import annotations

from dataclasses import astuple, dataclass
from datetime import timedelta

from django.core import signing

from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.access.exec.services import EXEC
from deployments.access.sharing.checks import allocation_refused
from deployments.models import Allocation
from deployments.rules.paths import path_at

OPEN = "/dms/node/deployment/open"
SALT = "dms.open"
CONNECTIONS = SharedSupply(
    "connections to ports", "open_connections_max", "too_many_connections", "close some of them"
)


@dataclass(frozen=True, slots=True)
class Ticket:
    """The right to connect to a port. `site`: the holder is another site, which needs no login.

    A person's ticket outlasts its instance. It leads to the allocation of the same name while that is ready, and else
    to another copy of `service`, if it names one. Another site asks again. With `host`, the connection is made
    from inside the container, which takes the right to run commands there.
    """

    identity: int
    allocation: str
    port: int
    site: bool
    service: str = ""
    host: str = ""

    def text(self) -> str:
        """Return the signed ticket."""
        return signing.dumps(astuple(self), salt=SALT, compress=True)


def ticket_read(text: str) -> Ticket:
    """Return the ticket that this site signed; Refusal if it did not, or too long ago."""
    try:
        lifetime = timedelta(seconds=NUMBERS.open_ticket_lifetime_s)
        members = signing.loads(text, salt=SALT, max_age=lifetime)
    except (signing.BadSignature, ValueError):
        raise Refusal(
            "ticket_spent",
            "this ticket has expired, or is not of this site",
            status=403,
            hint=f"{OPEN} issues a new one",
        ) from None
    return Ticket(*members)


def open_refused(identity: Identity, ticket: Ticket) -> Refusal | None:
    """Return why the holder may not connect with the ticket, or None. Whether it runs is another question."""
    allocation = Allocation.objects.defer("spec").filter(pk=ticket.allocation).first()
    if allocation is None or identity.pk != ticket.identity:
        return Refusal("not_found", "the allocation no longer exists", status=404)
    verb, of_people = ("exec", EXEC) if ticket.host else ("open", OPEN)
    path = path_at(allocation.deployment_id, verb) if ticket.site else of_people
    return allocation_refused(identity, allocation.pk, path)


def not_running(allocation: Allocation) -> Refusal:
    """Return the refusal for an allocation that does not run."""
    return Refusal("allocation_not_running", f"allocation {allocation} is {allocation.status}", status=409)
