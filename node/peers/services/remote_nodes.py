"""Nodes of other sites, which become known with their first bid, and the keys that verify their messages."""

from __future__ import annotations

from collections.abc import Mapping

from django.db import IntegrityError, transaction
from django.utils import timezone

from capabilities.key.rules.did import InvalidDidError, decode_did_key
from capabilities.key.rules.keys import PublicKey
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_peer_identity
from node.actors.rules.handle import Handle
from node.models import Node, Peer
from node.selectors import find_node, node_named


def map_peer_signing_keys(peer: Peer) -> dict[str, PublicKey]:
    """Return the peer ids of a site's nodes, each with the key that signs for it: the host key of the site."""
    try:
        key = decode_did_key(peer.did)
    except InvalidDidError:
        return {}
    node_ids = (peer.record or {}).get("peers") or {}
    return {key.peer_id(): key, **dict.fromkeys(map(str, node_ids), key)}


def upsert_remote_node(peer: Peer, peer_id: str, handle: Handle, location: Mapping[str, str]) -> Node:
    """Return the row of a site's node. A new node gets a row, and a changed location is stored.

    Refusal when the peer id belongs to a node of this site or of a third one.
    """
    row = Node.known.filter(peer_id=peer_id).first()
    if row is None:
        row = _create_remote_node(peer, peer_id, handle)
    if row.site != peer.did:
        raise Refusal("bad_bid", f"peer {peer_id} is known as a node of another site", status=409)
    if row.location != dict(location):
        row.location = dict(location)
        Node.known.filter(pk=row.pk).update(location=row.location)
    return row


def resolve_any_site_node(text: str) -> Node:
    """Return the node of any site with this name or id, or the host node of the site with this name or DID.

    A node that has never bid gets its row from the signed record of its site. Raise Refusal if there is none.
    """
    if (node := find_node(Node.known.all(), text)) and node.site:
        return node
    try:
        return node_named(text)
    except Refusal as refusal:
        matches = [
            (peer, peer_id, did)
            for peer in Peer.objects.filter(blocked_at=None)
            for peer_id, did in ((peer.record or {}).get("peers") or {}).items()
            if text == peer_id or (did == peer.did and text in (peer.name, peer.did))
        ]
        if len(matches) != 1:
            refusal.detail = (
                f"{len(matches) or 'no'} nodes of this site or of others are called {text[:200]!r}"
            )
            refusal.hint += f", and {DMS} peers list the other sites"
            raise
    peer, peer_id, did = matches[0]
    if (key := decode_did_key(did)).peer_id() != peer_id:
        raise Refusal("bad_record", f"{peer} lists the node {peer_id} with the key of another", status=409)
    node = Node.known.filter(peer_id=peer_id).first()
    return upsert_remote_node(peer, peer_id, Handle(key, did), node.location if node else {})


def choose_remote_node_name(peer: Peer, peer_id: str) -> str:
    """Return the name for a new node: that of its site, with the end of its peer id if the name is taken."""
    name = peer.name or peer_id[-12:]
    others = Node.known.exclude(peer_id=peer_id).filter(name=name)
    if others.exists() or Peer.objects.exclude(pk=peer.pk).filter(name=name).exists():
        return f"{name[:51]} {peer_id[-12:]}"
    return name


def _create_remote_node(peer: Peer, peer_id: str, handle: Handle) -> Node:
    key = handle.public_key
    if key is None:
        raise Refusal("bad_bid", f"the handle of peer {peer_id} carries no key", status=400)
    identity = ensure_peer_identity(handle.did)
    name = choose_remote_node_name(peer, peer_id)
    try:
        with transaction.atomic():
            return Node.known.create(
                identity=identity,
                name=name,
                peer_id=peer_id,
                cid=key.cid(),
                public_key=key.marshal(),
                site=peer.did,
                last_seen_at=timezone.now(),
            )
    except IntegrityError:
        # Another process has created the row meanwhile.
        return Node.known.get(peer_id=peer_id)
