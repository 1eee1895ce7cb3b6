"""Signs envelopes in the command line, with a key from the keystore or on a hardware wallet."""

import json
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

lazy from urllib3.exceptions import HTTPError

from capabilities.anchor.rules.context import CapabilityContext
from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey, Signer
from capabilities.key.rules.wallet_accounts import is_ledger_context
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import Token, TokenList
from dmsweb.cli.common.machine_names import fetch_machine_did
from dmsweb.cli.common.session import Session
from dmsweb.cli.permissions.key import load_hardware_wallet_key, load_keystore_signer
from node.actors.rules.envelope import Envelope, compose_envelope
from node.actors.rules.handle import Handle
from node.peers.rules.addresses import validate_site_url
lazy from dmsweb.client.connections import create_connection_pool


def build_signed_envelope(
    session: Session,
    behavior: str,
    payload: dict[str, object],
    *,
    name: str,
    dest: str,
    topic: str,
    reply: bool,
    expiry_s: float | None,
    held: Sequence[Token] = (),
) -> dict[str, Any]:
    """Return the document of an envelope from a user's actor, signed with the key `name`. Raises Refusal.

    The envelope carries the tokens that its receiver requires. They rest on `held`, the tokens delegated to that
    key, and on the key itself, which is enough where its DID is a root.

    The receiver is `dest`: a handle in JSON or text, a DID, a peer id, an address, or the name of a known site. If
    `dest` is empty, it is the site's own node. An envelope with a `topic` has no single receiver.

    If `name` means a hardware wallet, a new key signs the envelope, and the wallet signs that this key acts for it.
    """
    signer, authority = _load_signers(session, name)
    if expiry_s is None:
        # A person must read and confirm each token on the device.
        hardware = signer is not authority
        expiry_s = NUMBERS.ledger_envelope_expiry_s if hardware else NUMBERS.envelope_expiry_s
    own = Handle.parse(session.get("/actor/handle"))
    nonce = secrets.randbits(63)
    draft = compose_envelope(
        to=Handle() if topic else (resolve_destination(session, dest) if dest else own),
        behavior=behavior,
        sender=replace(
            Handle.from_key(signer.public, f"user-{nonce}"),
            did=encode_did_key(authority.public),
            host=own.host,
        ),
        payload=payload,
        nonce=nonce,
        now_ns=time.time_ns(),
        timeout_s=expiry_s,
        reply_to=_build_reply_path(nonce, reply, topic),
        topic=topic,
    )
    tokens = _issue_tokens(authority, draft, held)
    return replace(draft, capabilities=tokens).sign(signer).document()


def _load_signers(session: Session, name: str) -> tuple[Signer, Signer]:
    """Return the key that signs the envelope and the key that it acts for. They differ only for a hardware wallet."""
    if is_ledger_context(name):
        device = load_hardware_wallet_key(session, name)
        session.output.log(f"confirm on the hardware wallet: account {device.index}, {device.address}")
        return PrivateKey.generate(), device
    signer = load_keystore_signer(session, name)
    return signer, signer


def _issue_tokens(signer: Signer, draft: Envelope, held: Sequence[Token]) -> bytes:
    own = draft.sender.id_did
    context = CapabilityContext(did=draft.sender.did, provide=held)
    if draft.broadcast:
        return context.provide_broadcast(
            signer, own_id=own, topic=draft.topic, expires_ns=draft.expires_ns, capabilities=[draft.behavior]
        )
    return context.provide(
        signer,
        target_did=draft.to.did,
        own_id=own,
        target_id=draft.to.id_did,
        expires_ns=draft.expires_ns,
        invoke=[draft.behavior],
        delegate=[draft.reply_to] if draft.reply_to else [],
    )


def read_token_file(file: str) -> tuple[Token, ...]:
    """Return the tokens in `file`: a token list, as `cap grant` prints it, or one token. Raises Refusal."""
    try:
        data = Path(file).read_bytes()
    except OSError as error:
        raise Refusal(
            "unreadable_file", f"{file}: {error.strerror}", hint="give the path of a token list"
        ) from None
    return TokenList.parse(data).tokens


def verify_and_unwrap_reply(reply: object, request_document: object) -> Any:
    """Return the message of a reply after checking its signature and addresses. Raises Refusal if they are wrong.

    The reply must be addressed to the sender of the question. If the question went to one node, that node must have
    signed the reply.
    """
    response = Envelope.from_document(reply)
    request = Envelope.from_document(request_document)
    response.verify()
    if response.to != request.sender or (
        not request.broadcast and response.sender.public_key != request.to.public_key
    ):
        raise Refusal(
            "foreign_reply",
            f"the reply is from {response.sender} to {response.to}, but the question went to {request.to}",
            status=502,
            hint="something between this machine and the node answers in its place",
        )
    return response.payload()


def resolve_destination(session: Session, text: str) -> Handle:
    """Return the handle that `text` names. Raises Refusal."""
    if text.startswith(("http://", "https://")):
        return _fetch_node_handle(text)
    if not text.startswith(("{", "did:")) and "@" not in text:
        with suppress(ValueError):  # an id comes first: a site can give itself any name
            return Handle.from_peer_id(text)
        sites = session.get("/peers/", name=text)["items"]
        if len(sites) > 1:
            detail = f"several known sites are called {text}: {', '.join(str(site['did']) for site in sites)}"
            raise Refusal("ambiguous_name", detail, status=409, hint="give the DID")
        return Handle.from_did(str(sites[0]["did"]) if sites else fetch_machine_did(session, text))
    if text.startswith("{"):
        return Handle.parse(json.loads(text))
    if text.startswith("did:"):
        return Handle.from_did(text)
    return Handle.from_text(text)


def _fetch_node_handle(address: str) -> Handle:
    """Return the handle of the node at `address`, which its site tells. Raises Refusal."""
    site = validate_site_url(address, allow_http=True)
    try:
        with create_connection_pool(site, True) as pool:
            response = pool.request("GET", f"{site}/api/v1/actor/handle", timeout=5.0, redirect=False)
        return Handle.parse(response.json())
    except (HTTPError, ValueError) as error:
        raise Refusal(
            "unreachable",
            f"{site} does not tell the handle of its node: {error}",
            hint="check the address",
            status=502,
        ) from None


def _build_reply_path(nonce: int, reply: bool, topic: str) -> str:
    if topic:
        return f"/public/user/{nonce}"
    return f"/private/user/{nonce}" if reply else ""
