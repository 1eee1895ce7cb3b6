"""Capability contexts in the database. `dms` is the node's own; every other belongs to a key of the keystore.

Every site has the context `user` for the person who runs it. It is created with its key at its first use, because
sealing a key would slow down the site's first start noticeably.

New anchors are all verified first and then written in one transaction, so that an invalid one changes nothing. Contexts
can be written to and read from the original's `.cap` files.

The context of a hardware wallet is called `ledger:<account>`; `ledger` and `ledger:<alias>` are other names for it. The
device is needed when the context is created and for signatures, and for nothing else.
"""

import os
import re
import secrets
import time
from collections.abc import Iterable
from pathlib import Path

from django.conf import settings
from django.db import transaction

from capabilities import selectors
from capabilities.anchor.cleanup import prune_anchors
from capabilities.anchor.rules.anchors import Anchors, AnchorScope, parse_context
from capabilities.anchor.rules.context import KNOWN_CHAINS, CapabilityContext
from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.key.rules import keystore, wallet_accounts
from capabilities.key.rules.did import decode_did_key, encode_did_key
from capabilities.key.rules.hardware_wallet import LedgerKey, read_wallet_key
from capabilities.key.rules.keys import KeyType, Signer
from capabilities.models import Anchor, Context, Identity
from capabilities.rules.gojson import dumps, loads
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.rules.times import ns_to_datetime
from capabilities.token.revocations import accept_revocations
from capabilities.token.rules.tokens import Token

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
Kind = Anchor.Kind


def create_context(name: str, key_name: str = "") -> Context:
    """Create the context `name` for the key `key_name` of the keystore; without it, for the key `name`.

    The key may be on a hardware wallet, which then supplies its public half.
    """
    name, key_name = validate_new_context_name(name, key_name)
    key = _unlock(key_name or name)
    row, created = Context.objects.get_or_create(
        name=name, defaults={"did": encode_did_key(key.public), "key_name": key_name or name}
    )
    if not created:
        raise Refusal(
            "context_exists", f"there is a context {name} already", status=409, hint="choose another name"
        )
    return row


def validate_new_context_name(name: str, key_name: str = "") -> tuple[str, str]:
    """Return the names under which a new context and its key are stored. Raises Refusal for an invalid name."""
    name, key_name = resolve_context_name(name), resolve_context_name(key_name)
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


def resolve_context_name(name: str) -> str:
    """Return the name under which the context (or key) `name` is stored. Those of a hardware wallet have aliases."""
    if not wallet_accounts.is_ledger_context(name):
        return name
    return wallet_accounts.ledger_context(
        name, wallet_accounts.read_wallet_aliases(settings.DMS_HOME.path(wallet_accounts.ALIASES_FILE))
    )


def resolve_wallet_did(name: str) -> str:
    """Return the DID of the hardware wallet's context `name`. If it does not exist yet, ask the device."""
    name = resolve_context_name(name)
    did = Context.objects.filter(name=name).values_list("did", flat=True).first()
    return did or encode_did_key(_unlock(name).public)


def list_context_names() -> list[str]:
    """Return the names of all contexts, beginning with the two that every site has."""
    others = Context.objects.exclude(name=keystore.USER).order_by("name").values_list("name", flat=True)
    return [selectors.CONTEXT, keystore.USER, *others]


def load_context(name: str) -> CapabilityContext:
    """Return the context `name` with its unexpired anchors. Raises Refusal if there is none of that name.

    A revocation in any context of this site applies to all of them.
    """
    if name == selectors.CONTEXT:
        return selectors.get_site_context()
    name = resolve_context_name(name)
    row = _find_context_row(name)
    if row is None:
        refusal = not_found("context", name)
        refusal.hint = f"`{DMS} people cap new NAME` creates one; existing contexts: " + ", ".join(
            list_context_names()
        )
        raise refusal
    unexpired = _load_anchors(name).without_expired(time.time_ns())
    revoked = {**_load_site_revocations(), **unexpired.revoked}
    anchors = unexpired.without_revoked(revoked)
    return CapabilityContext(row.did, anchors.roots, anchors.require, anchors.provide, revoked.values())


def find_context_by_did(did: str) -> CapabilityContext | None:
    """Return the context that belongs to `did`, the node's own before others; None if there is none."""
    own = selectors.get_site_context()
    if own.did == did:
        return own
    name = Context.objects.filter(did=did).order_by("name").values_list("name", flat=True).first()
    return None if name is None else load_context(name)


def load_valid_anchors(name: str) -> tuple[str, Anchors]:
    """Return the DID of the context `name` and its valid anchors, with revocations as tokens."""
    name = resolve_context_name(name)
    context = load_context(name)
    return context.did, _load_anchors(name).without_expired(time.time_ns()).without_revoked(
        context.anchors.revoked
    )


def load_context_signer(name: str) -> Signer:
    """Return the signer of a context: the node's key, a key of the keystore, or one on a hardware wallet."""
    if name == selectors.CONTEXT:
        return custody.load_node_signer()
    row = _find_context_row(resolve_context_name(name))
    if row is None:
        raise not_found("context", name)
    if decode_did_key(row.did).type is KeyType.Eth:  # the keystore holds no Ethereum keys
        # Do not ask the device for its key: its signatures are checked with the key of the context.
        return LedgerKey(decode_did_key(row.did), wallet_accounts.resolve_wallet_account(row.key_name, {}))
    return _unlock(row.key_name)


def require_unattended_signer(name: str, command: str) -> Signer:
    """Return the signer of a context if it works without a person. Else raise Refusal with the `command` to type."""
    row = Context.objects.filter(name=name).first()
    if row is not None and wallet_accounts.is_ledger_context(row.key_name):
        detail = f"the key of the context {name} is on a hardware wallet"
    else:
        try:
            return load_context_signer(name)
        except Refusal as error:
            detail = f"the key of the context {name} cannot be unlocked here: {error.detail}"
    hint = f"somebody who can unlock the key must run this on the machine itself: {command}"
    raise Refusal("key_not_here", detail, status=409, hint=hint)


def require_peers_not_ended(dids: Iterable[str]) -> None:
    """Refuse to give rights to sites that this one has ended: the rights would silently have no effect."""
    ended = selectors.get_site_context().ended
    for did in dids:
        if did in ended:
            raise Refusal(
                "peer_ended",
                f"this site has ended {did}: it can get no rights here until it is invited again",
                status=409,
                hint=f"{DMS} machines invite --can PATH, and {DMS} machines join LINK there",
            )


def add_anchors(
    name: str,
    *,
    roots: Iterable[str] = (),
    require: Iterable[Token] = (),
    provide: Iterable[Token] = (),
    revoke: Iterable[Token] = (),
    by: Identity | None = None,
    scope: AnchorScope = AnchorScope.ANY,
) -> Anchors:
    """Add all the anchors to a context or none, and return its anchors. Raises TokenError at the first invalid one.

    Anchors that a new revocation makes invalid are dropped. Revocations apply to all contexts at once, and other sites
    are told of them; only the issuer of a token can sign its revocation. `by` is the person who adds require anchors:
    the anchors end when this person loses the rights that they give. It is None for the node's own anchors.
    """
    name = resolve_context_name(name)
    roots, require, provide, revoke = tuple(roots), tuple(require), tuple(provide), tuple(revoke)
    for did in roots:
        decode_did_key(did)
    if name == selectors.CONTEXT:
        require_peers_not_ended((*roots, *(token.subject for token in require)))
    with transaction.atomic():
        load_context(name)
        if revoke:
            accept_revocations(revoke)
        current = _load_anchors(name, lock=True)
        site_revocations = _load_site_revocations()
        updated = current.with_added(
            roots, require, provide, revoke, time.time_ns(), KNOWN_CHAINS, site_revocations
        )
        # An expired membership stays: without it, the site would have left its pool, and stop the members' work.
        pool_keys = selectors.list_scoped_anchor_keys(name, AnchorScope.POOL)
        _save_anchors(name, current.without_keys(pool_keys), updated, by, scope)
    return updated


def load_anchor_token(name: str, kind: str, key: str) -> Token:
    """Return the token of the require or provide anchor with this key, also of an expired one. Raises Refusal."""
    row = Anchor.objects.filter(context=resolve_context_name(name), kind=kind, key=key).first()
    if row is None:
        raise not_found(f"{kind} anchor", key)
    return Token.parse(row.token)


def remove_anchors(
    name: str,
    *,
    roots: Iterable[str] = (),
    require: Iterable[Token] = (),
    provide: Iterable[Token] = (),
    revoke: Iterable[Token | str] = (),
) -> int:
    """Remove anchors from a context; return the number of removed ones."""
    name = resolve_context_name(name)
    with transaction.atomic():
        load_context(name)
        current = _load_anchors(name, lock=True)
        updated = current.with_removed(tuple(roots), tuple(require), tuple(provide), tuple(revoke))
        removed_count = _save_anchors(name, current, updated)
        if name == selectors.CONTEXT:
            prune_anchors()
    return removed_count


def context_save(name: str) -> Path:
    """Write a context to `cap/NAME.cap` in the site's folder and return the path.

    A reader sees either the old file or the new one. A few earlier versions are kept beside it.
    """
    name = resolve_context_name(name)
    did, anchors = load_valid_anchors(name)
    # The format has no scopes, so the anchors of agreements would come back as anchors that reach every delegate.
    anchors = anchors.without_keys(
        selectors.list_scoped_anchor_keys(name, AnchorScope.PAIR, AnchorScope.POOL)
    )
    path: Path = settings.DMS_HOME.path("cap", f"{name}.cap")
    if path.exists():
        os.link(path, path.with_name(f"{path.name}.{int(time.time())}.{secrets.token_hex(8)}"))
    keystore.write_private_file(path, dumps(anchors.document(did)))
    backups = sorted(path.parent.glob(f"{path.name}.*"), key=lambda old: old.stat().st_mtime_ns)
    for old in backups[: -NUMBERS.saved_contexts_kept]:
        old.unlink(missing_ok=True)
    return path


def context_load(name: str, data: bytes) -> Anchors:
    """Add the anchors of a `.cap` file to the context `name` of the same DID; return all its anchors."""
    did, anchors = parse_context(loads(data, max_bytes=NUMBERS.context_file_max_bytes), time.time_ns())
    context = load_context(name)
    if did != context.did:
        raise Refusal(
            "bad_context",
            f"bad context: the file belongs to {did}, the context {name} to {context.did}",
            hint=f"import its key (`{DMS} people key import`), then `{DMS} people cap new NAME --key KEY`",
        )
    revocations = tuple(entry for entry in anchors.revoked.values() if isinstance(entry, Token))
    return add_anchors(
        name, roots=anchors.roots, require=anchors.require, provide=anchors.provide, revoke=revocations
    )


def _find_context_row(name: str) -> Context | None:
    row = Context.objects.filter(name=name).first()
    if row is None and name == keystore.USER:
        key = keystore.load_or_create_key(
            custody.get_keystore_path(name), custody.read_keystore_passphrase(), custody.choose_scrypt_cost()
        )
        defaults = {"did": encode_did_key(key.public), "key_name": name}
        row, _ = Context.objects.get_or_create(name=name, defaults=defaults)
    return row


def _unlock(key_name: str) -> Signer:
    if wallet_accounts.is_ledger_context(key_name):
        return read_wallet_key(wallet_accounts.resolve_wallet_account(key_name, {}))
    if key_name == custody.KEY_NAME:
        return custody.load_node_signer()
    return custody.load_signer(key_name)


def _load_anchors(name: str, *, lock: bool = False) -> Anchors:
    rows = Anchor.objects.filter(context=name)
    return selectors.parse_anchor_rows(rows.select_for_update() if lock else rows)


def _load_site_revocations() -> dict[str, str | Token]:
    rows = Anchor.objects.filter(context=selectors.CONTEXT, kind=Kind.REVOKE)
    return {key: key for key in rows.values_list("key", flat=True)}


def _save_anchors(
    name: str,
    current: Anchors,
    updated: Anchors,
    by: Identity | None = None,
    scope: AnchorScope = AnchorScope.ANY,
) -> int:
    """Replace the anchors `current` in the database by `updated`; return the number of deleted rows."""
    before, after = _index_anchors(current), _index_anchors(updated)
    deleted_count = 0
    for kind in Kind.values:
        removed_keys = [key for entry_kind, key in before.keys() - after.keys() if entry_kind == kind]
        deleted_count += (
            Anchor.objects.filter(context=name, kind=kind, key__in=removed_keys).delete()[0]
            if removed_keys
            else 0
        )
    Anchor.objects.bulk_create(
        [
            _build_anchor_row(name, kind, key, after[kind, key], by, scope)
            for kind, key in after
            if (kind, key) not in before
        ],
        ignore_conflicts=True,
    )
    return deleted_count


def _index_anchors(anchors: Anchors) -> dict[tuple[str, str], Token | None]:
    tokens_by_key: dict[tuple[str, str], Token | None] = {
        (Kind.ROOT.value, did): None for did in anchors.roots
    }
    tokens_by_key |= {(Kind.REQUIRE.value, token.key): token for token in anchors.require}
    tokens_by_key |= {(Kind.PROVIDE.value, token.key): token for token in anchors.provide}
    tokens_by_key |= {
        (Kind.REVOKE.value, key): entry if isinstance(entry, Token) else None
        for key, entry in anchors.revoked.items()
    }
    return tokens_by_key


def _build_anchor_row(
    name: str, kind: str, key: str, token: Token | None, by: Identity | None, scope: AnchorScope
) -> Anchor:
    return Anchor(
        context=name,
        kind=kind,
        key=key,
        scope=scope,
        token=token.document() if token else None,
        given_by=by if kind == Kind.REQUIRE else None,
        expires_at=ns_to_datetime(min(link.expires_ns for link in token.iter_chain())) if token else None,
    )
