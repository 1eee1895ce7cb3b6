"""Capability contexts in the database. `dms` is the node's own; every other belongs to a key of the keystore.

Every site has the context `user` for the person who runs it. It is created with its key at its first use, because
sealing a key would slow down the site's first start noticeably.

New anchors are all verified first and then written in one transaction, so that an invalid one changes nothing. Contexts
can be written to and read from the original's `.cap` files.

The context of a hardware wallet is called `ledger:<account>`; `ledger` and `ledger:<alias>` are other names for it. The
device is needed when the context is created and for signatures, and for nothing else.
"""

from __future__ import annotations

import os
import re
import secrets
import time
from collections.abc import Iterable
from pathlib import Path

from django.conf import settings
from django.db import transaction

from capabilities import selectors
from capabilities.anchor.cleanup import anchors_prune
from capabilities.anchor.rules.anchors import Anchors, parse_context
from capabilities.anchor.rules.context import KNOWN_CHAINS, CapabilityContext
from capabilities.key import custody
from capabilities.key.rules import keystore, wallet_accounts
from capabilities.key.rules.did import did_of, key_of
from capabilities.key.rules.hardware_wallet import LedgerKey, ledger_key
from capabilities.key.rules.keys import KeyType, Signer
from capabilities.models import Anchor, Context, Identity
from capabilities.rules.gojson import dumps, loads
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.rules.times import moment_of
from capabilities.token.revocations import revocations_accept
from capabilities.token.rules.tokens import Token

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
Kind = Anchor.Kind


def context_new(name: str, key_name: str = "") -> Context:
    """Create the context `name` for the key `key_name` of the keystore; without it, for the key `name`.

    The key may be on a hardware wallet, which then supplies its public half.
    """
    name, key_name = new_name_check(name, key_name)
    key = _unlock(key_name or name)
    row, made = Context.objects.get_or_create(
        name=name, defaults={"did": did_of(key.public), "key_name": key_name or name}
    )
    if not made:
        raise Refusal(
            "context_exists", f"there is a context {name} already", status=409, hint="choose another name"
        )
    return row


def new_name_check(name: str, key_name: str = "") -> tuple[str, str]:
    """Return the names under which a new context and its key are stored. Raises Refusal for an invalid name."""
    name, key_name = name_of(name), name_of(key_name)
    if wallet_accounts.is_ledger_context(name):
        if key_name not in ("", name):
            raise Refusal(
                "invalid_context", f"the key of {name} is on the hardware wallet", hint="omit --key"
            )
    elif not _NAME.fullmatch(name) or name == selectors.CONTEXT:
        raise Refusal(
            "invalid_context",
            f"{name[:64]!r} cannot be the name of a new context",
            hint=f"use letters, digits, dots and dashes; {selectors.CONTEXT} is the name of the node's own context",
        )
    return name, key_name


def name_of(name: str) -> str:
    """Return the name under which the context (or key) `name` is stored. Those of a hardware wallet have aliases."""
    if not wallet_accounts.is_ledger_context(name):
        return name
    return wallet_accounts.ledger_context(
        name, wallet_accounts.aliases_read(settings.DMS_HOME.path(wallet_accounts.FILE))
    )


def ledger_did(name: str) -> str:
    """Return the DID of the hardware wallet's context `name`. If it does not exist yet, ask the device."""
    name = name_of(name)
    did = Context.objects.filter(name=name).values_list("did", flat=True).first()
    return did or did_of(_unlock(name).public)


def context_names() -> list[str]:
    """Return the names of all contexts, beginning with the two that every site has."""
    others = Context.objects.exclude(name=keystore.USER).order_by("name").values_list("name", flat=True)
    return [selectors.CONTEXT, keystore.USER, *others]


def context_get(name: str) -> CapabilityContext:
    """Return the context `name` with its unexpired anchors. Raises Refusal if there is none of that name.

    A revocation in any context of this site applies to all of them.
    """
    if name == selectors.CONTEXT:
        return selectors.site_context()
    name = name_of(name)
    row = _named(name)
    if row is None:
        refusal = not_found("context", name)
        refusal.hint = f"`{DMS} cap new NAME` creates one; existing contexts: " + ", ".join(context_names())
        raise refusal
    held = _anchors(name).unexpired(time.time_ns())
    revoked = {**_revoked_here(), **held.revoked}
    anchors = held.without_revoked(revoked)
    return CapabilityContext(row.did, anchors.roots, anchors.require, anchors.provide, revoked.values())


def context_of(did: str) -> CapabilityContext | None:
    """Return the context that belongs to `did`, the node's own before others; None if there is none."""
    own = selectors.site_context()
    if own.did == did:
        return own
    name = Context.objects.filter(did=did).order_by("name").values_list("name", flat=True).first()
    return None if name is None else context_get(name)


def anchors_of(name: str) -> tuple[str, Anchors]:
    """Return the DID of the context `name` and its valid anchors, with revocations as tokens."""
    name = name_of(name)
    context = context_get(name)
    return context.did, _anchors(name).unexpired(time.time_ns()).without_revoked(context.anchors.revoked)


def context_key(name: str) -> Signer:
    """Return the signer of a context: the node's key, a key of the keystore, or one on a hardware wallet."""
    if name == selectors.CONTEXT:
        return custody.node_signer()
    row = _named(name_of(name))
    if row is None:
        raise not_found("context", name)
    if key_of(row.did).type is KeyType.Eth:  # the keystore holds no Ethereum keys
        # Do not ask the device for its key: its signatures are checked with the key of the context.
        return LedgerKey(key_of(row.did), wallet_accounts.ledger_index(row.key_name, {}))
    return _unlock(row.key_name)


def key_at_hand(name: str, command: str) -> Signer:
    """Return the signer of a context if it works without a person. Else raise Refusal with the `command` to type."""
    row = Context.objects.filter(name=name).first()
    if row is not None and wallet_accounts.is_ledger_context(row.key_name):
        detail = f"the key of the context {name} is on a hardware wallet"
    else:
        try:
            return context_key(name)
        except Refusal as fault:
            detail = f"the key of the context {name} cannot be unlocked here: {fault.detail}"
    hint = f"somebody who can unlock the key must run this on the machine itself: {command}"
    raise Refusal("key_not_here", detail, status=409, hint=hint)


def refuse_ended(dids: Iterable[str]) -> None:
    """Refuse to give rights to sites that this one has ended: the rights would silently have no effect."""
    ended = selectors.site_context().ended
    for did in dids:
        if did in ended:
            raise Refusal(
                "peer_ended",
                f"this site has ended {did}: it can get no rights here until it is invited again",
                status=409,
                hint=f"{DMS} invite --can PATH, and {DMS} join LINK there",
            )


def anchors_add(
    name: str,
    *,
    roots: Iterable[str] = (),
    require: Iterable[Token] = (),
    provide: Iterable[Token] = (),
    revoke: Iterable[Token] = (),
    by: Identity | None = None,
) -> Anchors:
    """Add all the anchors to a context or none, and return its anchors. Raises TokenFault at the first invalid one.

    Anchors that a new revocation makes invalid are dropped. Revocations apply to all contexts at once, and other sites
    are told of them; only the issuer of a token can sign its revocation. `by` is the person who adds require anchors:
    the anchors end when this person loses the rights that they give. It is None for the node's own anchors.
    """
    name = name_of(name)
    roots, require, provide, revoke = tuple(roots), tuple(require), tuple(provide), tuple(revoke)
    for did in roots:
        key_of(did)
    if name == selectors.CONTEXT:
        refuse_ended((*roots, *(token.subject for token in require)))
    with transaction.atomic():
        context_get(name)
        if revoke:
            revocations_accept(revoke)
        held = _anchors(name, lock=True)
        known = _revoked_here()
        fresh = held.added(roots, require, provide, revoke, time.time_ns(), KNOWN_CHAINS, known)
        _write(name, held, fresh, by)
    return fresh


def anchor_named(name: str, kind: str, key: str) -> Token:
    """Return the token of the require or provide anchor with this key, also of an expired one. Raises Refusal."""
    row = Anchor.objects.filter(context=name_of(name), kind=kind, key=key).first()
    if row is None:
        raise not_found(f"{kind} anchor", key)
    return Token.parse(row.token)


def anchors_remove(
    name: str,
    *,
    roots: Iterable[str] = (),
    require: Iterable[Token] = (),
    provide: Iterable[Token] = (),
    revoke: Iterable[Token | str] = (),
) -> int:
    """Remove anchors from a context; return the number of removed ones."""
    name = name_of(name)
    with transaction.atomic():
        context_get(name)
        held = _anchors(name, lock=True)
        fresh = held.removed(tuple(roots), tuple(require), tuple(provide), tuple(revoke))
        gone = _write(name, held, fresh)
        if name == selectors.CONTEXT:
            anchors_prune()
    return gone


def context_save(name: str) -> Path:
    """Write a context to `cap/NAME.cap` in the site's folder and return the path.

    A reader sees either the old file or the new one. A few earlier versions are kept beside it.
    """
    name = name_of(name)
    did, anchors = anchors_of(name)
    path: Path = settings.DMS_HOME.path("cap", f"{name}.cap")
    if path.exists():
        os.link(path, path.with_name(f"{path.name}.{int(time.time())}.{secrets.token_hex(8)}"))
    keystore.replace(path, dumps(anchors.document(did)))
    kept = sorted(path.parent.glob(f"{path.name}.*"), key=lambda old: old.stat().st_mtime_ns)
    for old in kept[: -NUMBERS.saved_contexts_kept]:
        old.unlink(missing_ok=True)
    return path


def context_load(name: str, data: bytes) -> Anchors:
    """Add the anchors of a `.cap` file to the context `name` of the same DID; return all its anchors."""
    did, anchors = parse_context(loads(data, max_bytes=NUMBERS.context_file_max_bytes), time.time_ns())
    context = context_get(name)
    if did != context.did:
        raise Refusal(
            "bad_context",
            f"bad context: the file belongs to {did}, the context {name} to {context.did}",
            hint=f"import its key (`{DMS} key import`), then `{DMS} cap new NAME --key KEY`",
        )
    revocations = tuple(entry for entry in anchors.revoked.values() if isinstance(entry, Token))
    return anchors_add(
        name, roots=anchors.roots, require=anchors.require, provide=anchors.provide, revoke=revocations
    )


def _named(name: str) -> Context | None:
    row = Context.objects.filter(name=name).first()
    if row is None and name == keystore.USER:
        key = keystore.read_or_make(custody.key_path(name), custody.passphrase(), custody.sealing_cost())
        defaults = {"did": did_of(key.public), "key_name": name}
        row, _ = Context.objects.get_or_create(name=name, defaults=defaults)
    return row


def _unlock(key_name: str) -> Signer:
    if wallet_accounts.is_ledger_context(key_name):
        return ledger_key(wallet_accounts.ledger_index(key_name, {}))
    if key_name == custody.KEY_NAME:
        return custody.node_signer()
    return custody.signer(key_name)


def _anchors(name: str, *, lock: bool = False) -> Anchors:
    rows = Anchor.objects.filter(context=name)
    return selectors.anchors_in(rows.select_for_update() if lock else rows)


def _revoked_here() -> dict[str, str | Token]:
    rows = Anchor.objects.filter(context=selectors.CONTEXT, kind=Kind.REVOKE)
    return {key: key for key in rows.values_list("key", flat=True)}


def _write(name: str, held: Anchors, fresh: Anchors, by: Identity | None = None) -> int:
    """Replace the anchors `held` in the database by `fresh`; return the number of deleted rows."""
    before, after = _entries(held), _entries(fresh)
    gone = 0
    for kind in Kind.values:
        lost = [key for found, key in before.keys() - after.keys() if found == kind]
        gone += Anchor.objects.filter(context=name, kind=kind, key__in=lost).delete()[0] if lost else 0
    Anchor.objects.bulk_create(
        [_row(name, kind, key, after[kind, key], by) for kind, key in after if (kind, key) not in before],
        ignore_conflicts=True,
    )
    return gone


def _entries(anchors: Anchors) -> dict[tuple[str, str], Token | None]:
    found: dict[tuple[str, str], Token | None] = {(Kind.ROOT.value, did): None for did in anchors.roots}
    found |= {(Kind.REQUIRE.value, token.key): token for token in anchors.require}
    found |= {(Kind.PROVIDE.value, token.key): token for token in anchors.provide}
    found |= {
        (Kind.REVOKE.value, key): entry if isinstance(entry, Token) else None
        for key, entry in anchors.revoked.items()
    }
    return found


def _row(name: str, kind: str, key: str, token: Token | None, by: Identity | None) -> Anchor:
    return Anchor(
        context=name,
        kind=kind,
        key=key,
        token=token.document() if token else None,
        given_by=by if kind == Kind.REQUIRE else None,
        expires_at=moment_of(min(link.expires_ns for link in token.links())) if token else None,
    )
