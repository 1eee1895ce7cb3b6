"""`cap grant`, `cap delegate`, `cap revoke`, `cap waive` and `cap renew`."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.rules.times import NS, parse_time_or_span
from dmsweb.cli.accounts.user import accounts, note
from dmsweb.cli.common.impact import change_confirmed
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.common.ways import told, ways_lines
from dmsweb.cli.rights.cap import NODE, cap, context_option, did_of_subject, is_key, read_tokens, ways_after

if TYPE_CHECKING:
    from capabilities.key.rules.keys import Signer

DAY_S = 86_400
DEFAULT_DAYS = NUMBERS.role_grant_lifetime_s / DAY_S


def token_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the arguments and options that describe a new token."""
    for option in (
        click.option(
            "-d",
            "--depth",
            type=click.IntRange(0),
            default=0,
            help="How often it may be delegated further; 0: no limit.",
        ),
        click.option(
            "-a", "--audience", default="", metavar="DID", help="The only node or site that accepts it."
        ),
        click.option("-t", "--topic", "topics", multiple=True, help="Broadcast topic. May be repeated."),
        click.option(
            "-e",
            "--expiry",
            default="",
            metavar="TIME",
            help="When the token ends: 2027-01-31T12:00Z, or 30d.",
        ),
        click.option(
            "--days",
            type=click.FloatRange(0, 36_500, min_open=True),
            default=None,
            help="Days for which the token is valid.",
        ),
        click.argument("paths", nargs=-1, required=True, metavar="PATH..."),
        click.argument("subject"),
        context_option,
    ):
        command = option(command)
    return command


@verb("grant", help="Let a DID or an account invoke PATH and everything below it.", group=cap)
@token_options
def grant(session: Session, context: str, **given: Any) -> None:
    """Issue a token for the paths, signed by the context's own key, and print it as a token list.

    The holder of a token that the node granted for use here does not have to attach it to messages.
    """
    asked = _asked(session, default_days=DEFAULT_DAYS, **given)
    from capabilities import services
    from capabilities.anchor.contexts import load_context, require_peers_not_ended, resolve_context_name
    from capabilities.selectors import get_site_identity
    from capabilities.token.rules.tokens import TokenList

    if context == NODE and not asked["audience"]:
        require_peers_not_ended([asked["subject"]])
        lifetime = timedelta(seconds=(asked["expires_ns"] - time.time_ns()) / NS)
        kept = {name: asked[name] for name in ("subject", "capabilities", "topics", "depth")}
        token = services.grant_capabilities(get_site_identity(), lifetime=lifetime, **kept)
    else:
        token = load_context(context).grant(_signer(session, context), **asked)
        services.store_issued_token(token, resolve_context_name(context))
    _noted("grant", context, asked)
    session.output.json(TokenList((token,)).document())


@verb(
    "delegate",
    help="Pass capabilities that the context received on to a DID, with tokens that rest on its provide anchors.",
    group=cap,
)
@token_options
@click.option(
    "--self-sign",
    type=click.Choice(["no", "also", "only"]),
    default="no",
    show_default=True,
    help="Whether to issue a token without a chain: also, or only.",
)
def delegate(session: Session, context: str, self_sign: Any, **given: Any) -> None:
    """Print the delegations as a token list. Without --days or --expiry, each ends with the token that it rests on."""
    asked = _asked(session, default_days=0.0 if self_sign == "no" else DEFAULT_DAYS, **given)
    from capabilities.token.delegation import delegate_received_tokens
    from capabilities.token.rules.tokens import TokenList

    minted = delegate_received_tokens(context, _signer(session, context), self_sign=self_sign, **asked)
    _noted("delegate", context, asked)
    session.output.json(TokenList(minted).document())


@verb(
    "revoke",
    help="Revoke a granted token at once and for good, by its number in `cap list`, its key, or the token itself.",
    group=cap,
)
@context_option
@click.argument("tokens", metavar="ID|KEY|TOKEN")
def revoke(session: Session, context: str, tokens: str) -> None:
    """Revoke tokens that the context's key has issued. For a token given as JSON, print its revocation."""
    accounts(session)
    from capabilities import services
    from capabilities.anchor.contexts import add_anchors, load_context, load_valid_anchors
    from capabilities.models import Token
    from capabilities.selectors import select_token_by_key
    from capabilities.token.rules.tokens import TokenList

    named = is_key(tokens)
    row = select_token_by_key(tokens).first() if named else None
    if tokens.isdigit():
        row = Token.objects.filter(pk=int(tokens)).first()
        if row is None:
            raise not_found("token", tokens)
    if row is not None:
        signer = _signer(session, row.context) if row.context else None
        # Asking first needs a transaction, which must not wait for a hardware wallet.
        change_confirmed(
            session, "/dms/cap/revoke", partial(services.revoke_issued_token, row, signer), ask=signer is None
        )
        note("/dms/cap/revoke", {"ID": row.pk})
        number, ways = row.pk, ways_after([(row.subject, row.capabilities)])
        answer = {"id": number, "revoked": True, "ways": ways}
        session.show(answer, lambda out: told(out, f"revoked {number}", ways))
        return
    found = load_context(context)
    key = _signer(session, context)
    if named:
        _, held = load_valid_anchors(context)
        listed = [one for one in (*held.require, *held.provide) if one.key == tokens]
        if not listed:
            raise not_found("token", tokens)
    else:
        listed = list(read_tokens(tokens))
    revocations = tuple(found.revoke(key, one) for one in listed)
    change_confirmed(session, "/dms/cap/revoke", lambda: add_anchors(context, revoke=revocations))
    note("/dms/cap/revoke", {"Context": context, "Keys": [one.key for one in revocations]})
    session.output.json(TokenList(revocations).document())
    for line in ways_lines(ways_after((one.subject, one.capabilities) for one in listed)):
        session.output.log(line)


@verb("waive", help="Give up a token that the context received, at once and for good.", group=cap)
@context_option
@click.argument("tokens", metavar="KEY|TOKEN")
def waive(session: Session, context: str, tokens: str) -> None:
    """Print the waivers as a token list. People give up their own tokens on the page Capabilities."""
    accounts(session)
    from capabilities.anchor.contexts import load_valid_anchors
    from capabilities.token import waiver
    from capabilities.token.rules.tokens import TokenList

    if is_key(tokens):
        listed = [token for token in load_valid_anchors(context)[1].provide if token.key == tokens]
        if not listed:
            raise not_found("token", tokens)
    else:
        listed = list(read_tokens(tokens))
    signer = _signer(session, context)
    waivers = change_confirmed(
        session, "/dms/cap/waive", lambda: waiver.waive_tokens(listed, signer), ask=False
    )
    note("/dms/cap/waive", {"Context": context, "Keys": [token.key for token in listed]})
    session.output.json(TokenList(waivers).document())


@verb(
    "renew", help="Issue a granted token again for the same length of time; the old one expires.", group=cap
)
@click.argument("number", type=int, metavar="ID")
def renew(session: Session, number: int) -> None:
    """Print the new token as a token list."""
    accounts(session)
    from capabilities.token import services as grants
    from capabilities.token.rules.tokens import TokenList
    from node.cap.behaviors.tokens import get_issued_token_row

    row = get_issued_token_row(number, "")
    token = grants.renew_grant(row, key=_signer(session, row.context) if row.context else None)
    note("/dms/cap/renew", {"ID": number})
    session.output.json(TokenList((token,)).document())


def _asked(
    session: Session,
    *,
    default_days: float,
    subject: str,
    paths: tuple[str, ...],
    topics: tuple[str, ...],
    days: float | None,
    expiry: str,
    audience: str,
    depth: int,
) -> dict[str, Any]:
    """Return the content of a new token as keyword arguments. Raises UsageError before any key is unlocked.

    `default_days` is the lifetime without --days and --expiry; with 0, the token ends with the token that it rests on.
    """
    for path in (*paths, *topics):
        if not path.startswith("/") or path != path.strip():
            raise click.UsageError(f"{path!r} is not a path; a path begins with /")
    expires_ns = _expires_ns(days, expiry) or (_in(default_days) if default_days else 0)
    return {
        "subject": did_of_subject(session, subject),
        "capabilities": paths,
        "expires_ns": expires_ns,
        "audience": audience,
        "topics": topics,
        "depth": depth,
    }


def _signer(session: Session, context: str) -> Signer:
    """Return the key of the context. For a key on a hardware wallet, ask the user to confirm on the device."""
    from capabilities.anchor.contexts import load_context_signer
    from capabilities.key.rules.hardware_wallet import LedgerKey

    key = load_context_signer(context)
    if isinstance(key, LedgerKey):
        session.output.log(f"confirm on the hardware wallet: account {key.index}, {key.address}")
    return key


def _noted(verb_: str, context: str, asked: dict[str, Any]) -> None:
    said = {"Context": context, "Subject": asked["subject"], "Capabilities": list(asked["capabilities"])}
    note(f"/dms/cap/{verb_}", said)


def _in(days: float) -> int:
    return time.time_ns() + int(days * DAY_S * NS)


def _expires_ns(days: float | None, expiry: str) -> int:
    """Return the end of the token in ns since 1970, or 0 without --days and --expiry."""
    if days is not None and expiry:
        raise click.UsageError("give either --days or --expiry, not both")
    if days is not None:
        return _in(days)
    if not expiry:
        return 0
    now = datetime.now(UTC)
    try:
        moment = parse_time_or_span("--expiry", expiry, now, ahead=True)
    except Refusal as refusal:
        raise click.UsageError(f"{refusal.detail}; write {refusal.hint}") from None
    if moment <= now:
        raise click.UsageError(f"--expiry {expiry} is in the past")
    return int(moment.timestamp()) * NS
