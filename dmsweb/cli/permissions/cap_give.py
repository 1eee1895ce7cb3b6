"""`cap grant`, `cap delegate`, `cap revoke`, `cap waive` and `cap renew`."""

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.rules.times import NS, parse_time_or_span
from dmsweb.cli.accounts.user import record_cli_audit, set_up_account_services
from dmsweb.cli.common.impact import change_confirmed, describe_remaining_access, print_remaining_access
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.permissions.cap import (
    NODE,
    cap,
    context_option,
    is_token_key,
    list_remaining_access,
    read_tokens,
    resolve_subject_did,
)
lazy from capabilities import services
lazy from capabilities.anchor.contexts import (
    add_anchors,
    load_context,
    load_context_signer,
    load_valid_anchors,
    require_peers_not_ended,
    resolve_context_name,
)
lazy from capabilities.key.rules.hardware_wallet import LedgerKey
lazy from capabilities.models import Token
lazy from capabilities.selectors import get_site_identity, select_token_by_key
lazy from capabilities.token import services as grants
lazy from capabilities.token import waiver
lazy from capabilities.token.delegation import delegate_received_tokens
lazy from capabilities.token.rules.tokens import TokenList
lazy from node.guests.agreements import extend_agreement_to_token
lazy from node.permissions.behaviors import get_issued_token_row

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
            "-a", "--audience", default="", metavar="NAME|DID", help="The only node or site that accepts it."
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


@cli_command("grant", help="Let a DID, an account or a site invoke PATH and everything below it.", group=cap)
@token_options
def grant(session: Session, context: str, **options: Any) -> None:
    """Issue a token for the paths, signed by the context's own key, and print it as a token list.

    The holder of a token that the node granted for use here does not have to attach it to messages.
    """
    token_arguments = _build_token_arguments(session, default_days=DEFAULT_DAYS, **options)
    if context == NODE and not token_arguments["audience"]:
        require_peers_not_ended([token_arguments["subject"]])
        lifetime = timedelta(seconds=(token_arguments["expires_ns"] - time.time_ns()) / NS)
        kept = {name: token_arguments[name] for name in ("subject", "capabilities", "topics", "depth")}
        token = services.grant_capabilities(get_site_identity(), lifetime=lifetime, **kept)
    else:
        token = load_context(context).grant(_load_signer(session, context), **token_arguments)
        services.store_issued_token(token, resolve_context_name(context))
    _record_token_audit("grant", context, token_arguments)
    session.output.print_json(TokenList((token,)).document())


@cli_command(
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
def delegate(session: Session, context: str, self_sign: Any, **options: Any) -> None:
    """Print the delegations as a token list. Without --days or --expiry, each ends with the token that it rests on."""
    token_arguments = _build_token_arguments(
        session, default_days=0.0 if self_sign == "no" else DEFAULT_DAYS, **options
    )
    minted = delegate_received_tokens(
        context, _load_signer(session, context), self_sign=self_sign, **token_arguments
    )
    _record_token_audit("delegate", context, token_arguments)
    session.output.print_json(TokenList(minted).document())


@cli_command(
    "revoke",
    help="Revoke a granted token at once and for good, "
    "by its number in `people cap list`, its key, or the token itself.",
    group=cap,
)
@context_option
@click.argument("tokens", metavar="ID|KEY|TOKEN")
def revoke(session: Session, context: str, tokens: str) -> None:
    """Revoke tokens that the context's key has issued. For a token given as JSON, print its revocation."""
    set_up_account_services(session)
    is_by_key = is_token_key(tokens)
    row = select_token_by_key(tokens).first() if is_by_key else None
    if tokens.isdigit():
        row = Token.objects.filter(pk=int(tokens)).first()
        if row is None:
            raise not_found("token", tokens)
    if row is not None:
        signer = _load_signer(session, row.context) if row.context else None
        # Asking first needs a transaction, which must not wait for a hardware wallet.
        change_confirmed(
            session, "/dms/cap/revoke", partial(services.revoke_issued_token, row, signer), ask=signer is None
        )
        record_cli_audit("/dms/cap/revoke", {"ID": row.pk})
        number, routes = row.pk, list_remaining_access([(row.subject, row.capabilities)])
        document = {"id": number, "revoked": True, "ways": routes}
        session.show(document, lambda out: print_remaining_access(out, f"revoked {number}", routes))
        return
    capability_context = load_context(context)
    key = _load_signer(session, context)
    if is_by_key:
        _, held = load_valid_anchors(context)
        selected = [token for token in (*held.require, *held.provide) if token.key == tokens]
        if not selected:
            raise not_found("token", tokens)
    else:
        selected = list(read_tokens(tokens))
    revocations = tuple(capability_context.revoke(key, token) for token in selected)
    change_confirmed(session, "/dms/cap/revoke", lambda: add_anchors(context, revoke=revocations))
    record_cli_audit("/dms/cap/revoke", {"Context": context, "Keys": [token.key for token in revocations]})
    session.output.print_json(TokenList(revocations).document())
    for line in describe_remaining_access(
        list_remaining_access((token.subject, token.capabilities) for token in selected)
    ):
        session.output.log(line)


@cli_command("waive", help="Give up a token that the context received, at once and for good.", group=cap)
@context_option
@click.argument("tokens", metavar="KEY|TOKEN")
def waive(session: Session, context: str, tokens: str) -> None:
    """Print the waivers as a token list. People give up their own tokens on the page Capabilities."""
    set_up_account_services(session)
    if is_token_key(tokens):
        selected = [token for token in load_valid_anchors(context)[1].provide if token.key == tokens]
        if not selected:
            raise not_found("token", tokens)
    else:
        selected = list(read_tokens(tokens))
    signer = _load_signer(session, context)
    waivers = change_confirmed(
        session, "/dms/cap/waive", lambda: waiver.waive_tokens(selected, signer), ask=False
    )
    record_cli_audit("/dms/cap/waive", {"Context": context, "Keys": [token.key for token in selected]})
    session.output.print_json(TokenList(waivers).document())


@cli_command(
    "renew", help="Issue a granted token again for the same length of time; the old one expires.", group=cap
)
@click.argument("number", type=int, metavar="ID")
def renew(session: Session, number: int) -> None:
    """Print the new token as a token list."""
    set_up_account_services(session)
    row = get_issued_token_row(number, "")
    token = grants.renew_grant(row, key=_load_signer(session, row.context) if row.context else None)
    extend_agreement_to_token(token)
    record_cli_audit("/dms/cap/renew", {"ID": number})
    session.output.print_json(TokenList((token,)).document())


def _build_token_arguments(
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
    expires_ns = _parse_expiry_ns(days, expiry) or (_days_from_now_ns(default_days) if default_days else 0)
    return {
        "subject": resolve_subject_did(session, subject, grants=True),
        "capabilities": paths,
        "expires_ns": expires_ns,
        "audience": audience and resolve_subject_did(session, audience, grants=True),
        "topics": topics,
        "depth": depth,
    }


def _load_signer(session: Session, context: str) -> Signer:
    """Return the key of the context. For a key on a hardware wallet, ask the user to confirm on the device."""
    key = load_context_signer(context)
    if isinstance(key, LedgerKey):
        session.output.log(f"confirm on the hardware wallet: account {key.index}, {key.address}")
    return key


def _record_token_audit(action: str, context: str, token_arguments: dict[str, Any]) -> None:
    request = {
        "Context": context,
        "Subject": token_arguments["subject"],
        "Capabilities": list(token_arguments["capabilities"]),
    }
    record_cli_audit(f"/dms/cap/{action}", request)


def _days_from_now_ns(days: float) -> int:
    return time.time_ns() + int(days * DAY_S * NS)


def _parse_expiry_ns(days: float | None, expiry: str) -> int:
    """Return the end of the token in ns since 1970, or 0 without --days and --expiry."""
    if days is not None and expiry:
        raise click.UsageError("give either --days or --expiry, not both")
    if days is not None:
        return _days_from_now_ns(days)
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
