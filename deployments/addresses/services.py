"""Tickets for connections to a port of an allocation. A ticket is a signed text; no row stores it.

It allows any number of connections for a while, because a program opens many. Each connection is checked again: the
ticket says only who asked for which port, and that the audit log has an entry about it.
"""

from dataclasses import astuple, dataclass
from datetime import timedelta

from django.core import signing

from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.exec.services import EXEC
from deployments.models import Allocation
from deployments.rules.paths import build_allocation_path
from deployments.sharing.checks import find_allocation_refusal

OPEN = "/dms/node/deployment/open"
SALT = "dms.open"
CONNECTIONS = SharedSupply(
    "connections to ports", "open_connections_max", "too_many_connections", "close some of them"
)


@dataclass(frozen=True, slots=True)
class PortTicket:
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


def parse_port_ticket(text: str) -> PortTicket:
    """Return the ticket that this site signed; Refusal if it did not, or too long ago."""
    try:
        lifetime = timedelta(seconds=NUMBERS.open_ticket_lifetime_s)
        fields = signing.loads(text, salt=SALT, max_age=lifetime)
    except signing.BadSignature, ValueError:
        raise Refusal(
            "ticket_spent",
            "this ticket has expired, or is not of this site",
            status=403,
            hint=f"{OPEN} issues a new one",
        ) from None
    return PortTicket(*fields)


def find_port_refusal(identity: Identity, ticket: PortTicket) -> Refusal | None:
    """Return why the holder may not connect with the ticket, or None. Whether it runs is another question."""
    allocation = Allocation.objects.defer("spec").filter(pk=ticket.allocation).first()
    if allocation is None or identity.pk != ticket.identity:
        return Refusal("not_found", "the service no longer exists", status=404)
    command, user_path = ("exec", EXEC) if ticket.host else ("open", OPEN)
    path = build_allocation_path(allocation.deployment_id, command) if ticket.site else user_path
    return find_allocation_refusal(identity, allocation.pk, path)


def build_not_running_refusal(allocation: Allocation) -> Refusal:
    """Return the refusal for an allocation that does not run."""
    return Refusal("allocation_not_running", f"{allocation.name} is {allocation.status}", status=409)
