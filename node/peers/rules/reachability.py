"""Explains why two sites cannot reach each other, or who cannot use an invitation, and what would help."""

from dataclasses import dataclass
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.peers.rules.delivery import Unreachable
from node.peers.rules.endpoint import ConnectionMode, EndpointAddress, is_loopback_address
from node.peers.rules.invitations import POOL, InvitationLink
from node.site.rules import (
    CONNECT_COMMAND,
    LISTEN_HINT,
    find_loopback_only_host,
    list_site_invitation_warnings,
)

_LISTEN_ELSEWHERE: Final = f"`DMS_TLS=self {DMS} up --bind ADDRESS`"


@dataclass(frozen=True, slots=True)
class SitePair:
    """This site and the site `name`: their means to connect, and who lends to whom."""

    name: str
    own_mode: ConnectionMode
    has_endpoint: bool
    lends_to_us: bool = False
    borrows_from_us: bool = False

    @property
    def has_own_endpoint(self) -> bool:
        """Whether this site's owner has consented to its endpoint."""
        return self.own_mode in (ConnectionMode.ANYWHERE, ConnectionMode.DIRECT)


@dataclass(frozen=True, slots=True)
class ConnectionProblem:
    """A fault of the connection between two sites, with its effect and its fix."""

    detail: str
    effect: str
    hint: str

    def __str__(self) -> str:
        return f"{self.detail}, so {self.effect}. To fix that, {self.hint}"


def explain_outgoing_failure(pair: SitePair, cause: Refusal) -> ConnectionProblem:
    """Return the problem of a site that this one cannot reach, or that refuses its messages."""
    if pair.lends_to_us:
        effect = f"no work can be started on {pair.name}, and logs and results do not arrive from there"
    elif pair.borrows_from_us:
        effect = f"deployments of {pair.name} cannot fetch their uploads and datasets"
    else:
        effect = f"no request of this site arrives at {pair.name}"
    if not isinstance(cause, Unreachable) or cause.step == "clock":
        return ConnectionProblem(cause.detail, effect, cause.hint or f"ask the owner of {pair.name}")
    hint = f"make sure that {pair.name} is running. If it is, {_suggest_connection(pair)}"
    if not pair.has_endpoint:
        hint += f". Within one network, {pair.name} can instead start with {_LISTEN_ELSEWHERE}"
    return ConnectionProblem(f"this site cannot reach {pair.name} ({cause.detail})", effect, hint)


def explain_incoming_failure(pair: SitePair) -> ConnectionProblem:
    """Return the problem of a site that answers this one, but cannot call it."""
    effects = []
    if pair.lends_to_us:
        effects.append(f"deployments on {pair.name} cannot fetch uploads and datasets from here")
    if pair.borrows_from_us:
        effects.append(f"{pair.name} cannot run work here")
    hint = _suggest_connection(pair)
    if not (pair.has_own_endpoint and pair.has_endpoint):
        hint += f". Within one network, you can instead {LISTEN_HINT}"
    return ConnectionProblem(
        f"{pair.name} cannot connect to this site",
        ", and ".join(effects) or f"no request of {pair.name} arrives here",
        hint,
    )


def _suggest_connection(pair: SitePair) -> str:
    command = f"run `{CONNECT_COMMAND}`"
    if not pair.has_endpoint:
        return f"{command} on {pair.name if pair.own_mode is ConnectionMode.ANYWHERE else 'both sites'}"
    if not pair.has_own_endpoint:
        return f"{command} here"
    if pair.own_mode is ConnectionMode.DIRECT:
        return f"{command} on both sites, which allows a relay"
    return f"{command} on {pair.name}, and check with `{DMS} doctor` that both sites have a relay"


def explain_join_failure(link: InvitationLink, own_mode: ConnectionMode, cause: Refusal) -> Refusal:
    """Return the error of a `join` in words for people. An answer of the inviting site stays as it is."""
    is_unreached = isinstance(cause, Unreachable) and cause.step not in ("answer", "clock")
    if not (is_unreached or cause.code == "plain_http"):
        return cause
    name = link.name or "the inviting site"
    pair = SitePair(name, own_mode, has_endpoint=link.endpoint is not None)
    detail = f"this site cannot reach {name}: {cause.detail}"
    new_link = f"the owner of {name} runs `{CONNECT_COMMAND}` and sends you a new link"
    if link.endpoint is not None and not pair.has_own_endpoint:
        hint = f"{name} may be behind a router: run `{CONNECT_COMMAND}` here, and join again"
    elif link.endpoint is not None and link.endpoint.relay_url and own_mode is ConnectionMode.ANYWHERE:
        hint = f"make sure that {name} is running, and check with `{DMS} doctor` that both sites have a relay"
    elif link.endpoint is not None:
        hint = (
            f"make sure that {name} is running. Two routers may need a relay: both of you run `{CONNECT_COMMAND}`, "
            f"and the owner of {name} sends you a new link"
        )
    elif all(map(is_loopback_address, link.addresses)):
        host = find_loopback_only_host(link.addresses)
        detail = f"the link points to {host}, so it works only on the machine of {name} ({cause.detail})"
        hint = f"{new_link}. Within one network, {name} can instead start with {_LISTEN_ELSEWHERE}"
    elif cause.code == "plain_http":
        hint = f"{new_link}. Within one network, {name} can instead start with {_LISTEN_ELSEWHERE}"
    elif isinstance(cause, Unreachable) and cause.step == "tls":
        hint = cause.hint
    else:
        hint = f"make sure that {name} is running. If it is behind a router or a firewall, {new_link}"
    return Refusal(cause.code, detail, status=cause.status, hint=hint, **cause.members)


def list_link_warnings(link: InvitationLink, mode: ConnectionMode, *, may_consent: bool) -> list[str]:
    """Return the warnings about a new link. `may_consent`: the inviter can change the mode."""
    if link.endpoint is not None:
        return _list_endpoint_warnings(link.endpoint, mode)
    warnings = list_site_invitation_warnings(link.addresses)
    if not warnings and POOL in link.offers and mode is ConnectionMode.NOT_ASKED:
        warnings.append(
            f"to pool with a site behind a home router, run `{CONNECT_COMMAND}`, and invite again"
        )
    if warnings and not may_consent:
        warnings.append("only an administrator of this site can change how sites connect, so ask one")
    return warnings


def _list_endpoint_warnings(endpoint: EndpointAddress, mode: ConnectionMode) -> list[str]:
    warnings = []
    if mode is ConnectionMode.ANYWHERE and not endpoint.relay_url:
        warnings.append(
            "this site has reached no relay, so the link may work only within its network. "
            "Check the internet connection, and invite again"
        )
    return warnings
