"""The ways by which somebody still gets in after a right was taken from them, and the command that closes each."""

import shlex
import time
from collections.abc import Iterator, Sequence

from django.utils import timezone
from pydantic import Field

from capabilities.anchor.rules.context import CapabilityContext
from capabilities.models import Identity
from capabilities.models import Token as TokenRow
from capabilities.rules.product import DMS
from capabilities.selectors import get_site_context, list_held_tokens, select_token_by_key
from capabilities.token.rules.access_check import AccessRoute, list_access_routes, map_accepted_delegators
from capabilities.token.rules.chains import covered, implies
from capabilities.token.rules.tokens import Token
from node.actors.rules.message import Message
from node.models import Peer
from node.peers.rules.invitations import POOL
from node.permissions.site_access import find_access_block, list_known_delegations

ENSEMBLE = "/dms/ensemble"
WORK_CONTINUES = "Work that runs goes on."
AGREEMENT_ENDS = (
    "This ends the agreement: the site stays out whatever tokens it brings, and its work here is stopped."
)
NAMED_MAX = 5


class Way(Message):
    """A way by which somebody still gets in."""

    through: str = Field(
        alias="Through", description="The caller that gets in, and the right that lets it in."
    )
    capabilities: list[str] = Field(default_factory=list, alias="Capabilities")
    command: str = Field(
        alias="Command", description="The command that closes this way, to run on this site."
    )
    effect: str = Field(alias="Effect", description="Other effects of the command, also on work that runs.")


class WaysLeft(Message):
    """The ways that stay open after a right was taken."""

    ways: list[Way] = Field(
        default_factory=list,
        alias="Ways",
        description="The ways by which the holder still has what was taken. Only roots see the tokens of others.",
    )


def list_remaining_access_routes(
    who: str, removed_paths: Sequence[str], kept: Sequence[str] = ()
) -> list[Way]:
    """Return the ways by which `who` may still invoke something below `removed_paths`, except below `kept`."""
    context, now_ns = get_site_context(), time.time_ns()
    if (
        who == context.did
        or who in context.ended
        or find_access_block(who)
        or covered(tuple(kept), removed_paths)
    ):
        return []
    name, site = _get_display_name(who), Peer.objects.filter(did=who).exists()
    access_routes = list_access_routes(
        context, who, removed_paths, list_held_tokens(who), list_known_delegations(who), now_ns, excluded=kept
    )
    # Only their issuers can revoke the tokens of others. All that a site holds are closed by one command.
    foreign = [
        route for route in access_routes if site and route.token and not _is_ours(context, route.token)
    ]
    ways = [_describe_access(context, who, name, route) for route in access_routes if route not in foreign]
    if site:
        if foreign:
            issuers = _format_names([route.token.issuer for route in foreign if route.token])
            through = f"{name} holds a token from {issuers}, which counts here."
            ways.append(
                _describe_peer_access(who, through, [path for route in foreign for path in route.paths])
            )
        else:
            ways += _list_access_via_trusted(context, who, name, removed_paths, now_ns)
        if any(implies(path, POOL) or implies(POOL, path) for path in removed_paths):
            ways += _list_running_work_access(who, name)
    return ways


def list_access_despite_block(who: str) -> list[Way]:
    """Return the ways that a block leaves open to a site: it refuses only the messages in that site's own name."""
    context, name = get_site_context(), _get_display_name(who)
    trusted = map_accepted_delegators(context, ("/",), time.time_ns()).get(who, ())
    passed_on = [token for token in list_held_tokens(who) if token.action == "delegate" and token.depth != 1]
    paths = [*trusted, *(path for token in passed_on for path in token.capabilities)]
    through = f"Tokens that {name} gives to other keys and sites still count here."
    return [_describe_peer_access(who, through, paths)] if paths else []


def _is_ours(context: CapabilityContext, token: Token) -> bool:
    return bool(_get_token_number(token)) or token in context.anchors.require


def _describe_access(context: CapabilityContext, who: str, name: str, opening: AccessRoute) -> Way:
    token, paths = opening.token, list(opening.paths)
    if token is None:
        through, command, effect = (
            f"{name} is a root of this site.",
            _format_unroot_command(who),
            WORK_CONTINUES,
        )
    elif number := _get_token_number(token):
        through, command = f"{name} still holds token {number}.", f"{DMS} people cap revoke {number}"
        effect = f"The tokens that rest on it end, too. {WORK_CONTINUES}"
    elif token in context.anchors.require:
        through, command, effect = (
            f"A require anchor accepts {name}.",
            _format_unanchor_command(token),
            WORK_CONTINUES,
        )
    else:
        through = f"{name} holds a token from {_get_display_name(token.issuer)}, which counts here."
        command = _format_distrust_command(context, token)
        effect = f"Everybody who depends on the same trust loses it, too. {WORK_CONTINUES}"
    return Way(through=through, capabilities=paths, command=command, effect=effect)


def _describe_peer_access(who: str, through: str, paths: Sequence[str]) -> Way:
    unique_paths = list(dict.fromkeys(paths))
    return Way(
        through=through,
        capabilities=unique_paths,
        command=f"{DMS} machines peers end {who}",
        effect=AGREEMENT_ENDS,
    )


def _list_access_via_trusted(
    context: CapabilityContext, who: str, name: str, removed_paths: Sequence[str], now_ns: int
) -> Iterator[Way]:
    """Yield the way that others can open without asking. This site learns of their token only when it is shown."""
    trusted = map_accepted_delegators(context, removed_paths, now_ns)
    people = Identity.objects.filter(kind=Identity.Kind.USER).values_list("did", flat=True)
    others = sorted(trusted.keys() - {who, *people})
    if others:
        through = f"A token from {_format_names(others, 'or')} would let {name} in. It has shown none so far."
        yield _describe_peer_access(who, through, [path for did in others for path in trusted[did]])


def _list_running_work_access(who: str, name: str) -> Iterator[Way]:
    """Yield the way to ensembles that have begun: each has a token of its own."""
    held = TokenRow.objects.filter(subject=who, revoked_at=None, expires_at__gt=timezone.now())
    paths = {path for capabilities in held.values_list("capabilities", flat=True) for path in capabilities}
    if ensemble_paths := sorted(path for path in paths if path.startswith(f"{ENSEMBLE}/")):
        through = f"Work that runs between this site and {name} goes on, and {name} keeps its access to it."
        yield _describe_peer_access(who, through, ensemble_paths)


def _format_distrust_command(context: CapabilityContext, token: Token) -> str:
    """Return the command after which this node does not accept a delegation that somebody else issued."""
    if number := next(filter(None, map(_get_token_number, token.iter_chain())), 0):
        return f"{DMS} people cap revoke {number}"
    commands = [_format_unroot_command(did) for did in sorted(context.roots.intersection(token.issuers))]
    commands += [
        _format_unanchor_command(anchor)
        for anchor in context.anchors.require
        if anchor.subject in token.issuers
    ]
    return " && ".join(commands)


def _format_unroot_command(did: str) -> str:
    admins = Identity.objects.filter(did=did, user__is_superuser=True)
    account = admins.values_list("user__username", flat=True).first()
    return (
        f"{DMS} people role {shlex.quote(account)} viewer"
        if account
        else f"{DMS} people cap remove --root {did}"
    )


def _format_unanchor_command(anchor: Token) -> str:
    if number := _get_token_number(anchor):
        return f"{DMS} people cap revoke {number}"
    return f"{DMS} people cap remove --require {shlex.quote(anchor.key)}"


def _get_token_number(token: Token) -> int:
    """Return the number of a token that was issued here, else 0."""
    return select_token_by_key(token.key).values_list("pk", flat=True).first() or 0


def _get_display_name(did: str) -> str:
    return Identity.objects.filter(did=did).values_list("name", flat=True).first() or did


def _format_names(dids: Sequence[str], conjunction: str = "and") -> str:
    unique_dids = list(dict.fromkeys(dids))
    more = [f"{len(unique_dids) - NAMED_MAX} more"] if len(unique_dids) > NAMED_MAX else []
    return f" {conjunction} ".join([*map(_get_display_name, unique_dids[:NAMED_MAX]), *more])
