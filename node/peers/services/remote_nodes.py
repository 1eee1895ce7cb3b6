"""Nodes of other sites, which become known with their first bid."""

from collections.abc import Mapping

from django.db import IntegrityError, transaction
from django.utils import timezone

from capabilities.key.rules.did import decode_did_key
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_peer_identity
from node.actors.rules.handle import Handle
from node.models import Node, Peer
from node.peers.selectors.machines import MachineNames, qualify_machine_name, select_nameable_nodes
from node.selectors import find_node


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
    if node := find_node(select_nameable_nodes(), text):
        if node.site:
            MachineNames().find_place(text)  # raises if a second site has taken this name
        return node
    place = MachineNames().require_place(text)
    peer_id = place.peer_ids[0]
    if node := Node.known.filter(peer_id=peer_id, site__in=("", place.site)).first():
        return node
    peer = Peer.objects.get(did=place.site)
    did = ((peer.record or {}).get("peers") or {}).get(peer_id, peer.did)
    if (key := decode_did_key(did)).peer_id() != peer_id:
        raise Refusal("bad_record", f"{peer} lists the node {peer_id} with the key of another", status=409)
    return upsert_remote_node(peer, peer_id, Handle(key, did), {})


def choose_remote_node_name(peer: Peer, peer_id: str) -> str:
    """Return the name for a new node: that of its site, with the end of its peer id if the name is taken."""
    name = peer.name or peer_id[-12:]
    others = Node.known.exclude(peer_id=peer_id).filter(name=name)
    if others.exists() or Peer.objects.exclude(pk=peer.pk).filter(name=name).exists():
        return qualify_machine_name(name, peer_id)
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
