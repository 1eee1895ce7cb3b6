"""The ways by which somebody still gets in after a right was taken from them, and the command that closes each."""

from __future__ import annotations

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
from node.cap.door import barred, sent_by
from node.models import Peer
from node.peers.rules.invitations import POOL

ENSEMBLE = "/dms/ensemble"
GOES_ON = "Work that runs goes on."
ENDS = "This ends the agreement: the site stays out whatever tokens it brings, and its jobs here are stopped."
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


def ways_left(who: str, taken: Sequence[str], kept: Sequence[str] = ()) -> list[Way]:
    """Return the ways by which `who` may still invoke something below the paths `taken`, except below `kept`."""
    context, now_ns = get_site_context(), time.time_ns()
    if who == context.did or who in context.ended or barred(who) or covered(tuple(kept), taken):
        return []
    name, site = _name(who), Peer.objects.filter(did=who).exists()
    found = list_access_routes(context, who, taken, list_held_tokens(who), sent_by(who), now_ns, kept=kept)
    # Only their issuers can revoke the tokens of others. All that a site holds are closed by one command.
    foreign = [one for one in found if site and one.token and not _is_ours(context, one.token)]
    ways = [_way(context, who, name, one) for one in found if one not in foreign]
    if site:
        if foreign:
            issuers = _names([one.token.issuer for one in foreign if one.token])
            through = f"{name} holds a token from {issuers}, which counts here."
            ways.append(_ending(who, through, [path for one in foreign for path in one.paths]))
        else:
            ways += _through_trusted(context, who, name, taken, now_ns)
        if any(implies(path, POOL) or implies(POOL, path) for path in taken):
            ways += _under_way(who, name)
    return ways


def ways_past_block(who: str) -> list[Way]:
    """Return the ways that a block leaves open to a site: it refuses only the messages in that site's own name."""
    context, name = get_site_context(), _name(who)
    trusted = map_accepted_delegators(context, ("/",), time.time_ns()).get(who, ())
    passed_on = [token for token in list_held_tokens(who) if token.action == "delegate" and token.depth != 1]
    paths = [*trusted, *(path for token in passed_on for path in token.capabilities)]
    through = f"Tokens that {name} gives to other keys and sites still count here."
    return [_ending(who, through, paths)] if paths else []


def _is_ours(context: CapabilityContext, token: Token) -> bool:
    return bool(_number(token)) or token in context.anchors.require


def _way(context: CapabilityContext, who: str, name: str, opening: AccessRoute) -> Way:
    token, paths = opening.token, list(opening.paths)
    if token is None:
        through, command, effect = f"{name} is a root of this node.", _unroot(who), GOES_ON
    elif number := _number(token):
        through, command = f"{name} still holds token {number}.", f"{DMS} cap revoke {number}"
        effect = f"The tokens that rest on it end, too. {GOES_ON}"
    elif token in context.anchors.require:
        through, command, effect = f"A require anchor accepts {name}.", _unanchor(token), GOES_ON
    else:
        through = f"{name} holds a token from {_name(token.issuer)}, which counts here."
        command = _distrust(context, token)
        effect = f"Everybody who depends on the same trust loses it, too. {GOES_ON}"
    return Way(through=through, capabilities=paths, command=command, effect=effect)


def _ending(who: str, through: str, paths: Sequence[str]) -> Way:
    listed = list(dict.fromkeys(paths))
    return Way(through=through, capabilities=listed, command=f"{DMS} peers end {who}", effect=ENDS)


def _through_trusted(
    context: CapabilityContext, who: str, name: str, taken: Sequence[str], now_ns: int
) -> Iterator[Way]:
    """Yield the way that others can open without asking. This site learns of their token only when it is shown."""
    trusted = map_accepted_delegators(context, taken, now_ns)
    people = Identity.objects.filter(kind=Identity.Kind.USER).values_list("did", flat=True)
    others = sorted(trusted.keys() - {who, *people})
    if others:
        through = f"A token from {_names(others, 'or')} would let {name} in. It has shown none so far."
        yield _ending(who, through, [path for did in others for path in trusted[did]])


def _under_way(who: str, name: str) -> Iterator[Way]:
    """Yield the way to ensembles that have begun: each has a token of its own."""
    held = TokenRow.objects.filter(subject=who, revoked_at=None, expires_at__gt=timezone.now())
    paths = {path for listed in held.values_list("capabilities", flat=True) for path in listed}
    if begun := sorted(path for path in paths if path.startswith(f"{ENSEMBLE}/")):
        through = f"Work that runs between this site and {name} goes on, and {name} keeps its access to it."
        yield _ending(who, through, begun)


def _distrust(context: CapabilityContext, token: Token) -> str:
    """Return the command after which this node does not accept a delegation that somebody else issued."""
    if number := next(filter(None, map(_number, token.iter_chain())), 0):
        return f"{DMS} cap revoke {number}"
    commands = [_unroot(did) for did in sorted(context.roots.intersection(token.issuers))]
    commands += [_unanchor(anchor) for anchor in context.anchors.require if anchor.subject in token.issuers]
    return " && ".join(commands)


def _unroot(did: str) -> str:
    admins = Identity.objects.filter(did=did, user__is_superuser=True)
    account = admins.values_list("user__username", flat=True).first()
    return f"{DMS} user role {shlex.quote(account)} viewer" if account else f"{DMS} cap remove --root {did}"


def _unanchor(anchor: Token) -> str:
    if number := _number(anchor):
        return f"{DMS} cap revoke {number}"
    return f"{DMS} cap remove --require {shlex.quote(anchor.key)}"


def _number(token: Token) -> int:
    """Return the number of a token that was issued here, else 0."""
    return select_token_by_key(token.key).values_list("pk", flat=True).first() or 0


def _name(did: str) -> str:
    return Identity.objects.filter(did=did).values_list("name", flat=True).first() or did


def _names(dids: Sequence[str], word: str = "and") -> str:
    listed = list(dict.fromkeys(dids))
    more = [f"{len(listed) - NAMED_MAX} more"] if len(listed) > NAMED_MAX else []
    return f" {word} ".join([*map(_name, listed[:NAMED_MAX]), *more])
