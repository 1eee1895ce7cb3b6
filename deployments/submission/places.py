"""Replaces the names of machines and sites in a submitted ensemble by ids, which no later renaming can redirect."""

from capabilities.people.naming import require_unique
from deployments.ensemble.model import Ensemble
from deployments.ensemble.text.editing import KeyPath
from node.peers.selectors.machines import MachineNames, is_peer_id

Edits = dict[KeyPath, str | list[str] | None]


def build_pin_edits(ensemble: Ensemble, on: str) -> Edits:
    """Return the fields that tie a whole ensemble to a machine or site, whatever it says itself. Raise Refusal."""
    place = MachineNames().require_place(on)
    site, peer_id = ("", place.id) if len(place.peer_ids) == 1 else (place.site, "")
    edits: Edits = {
        ("nodes", name, "peer"): peer_id or None
        for name, node in ensemble.nodes.items()
        if node.peer not in (peer_id, *place.peer_ids)
    }
    if ensemble.site != site:
        edits["site",] = site or None
    return edits


def build_name_edits(ensemble: Ensemble, *, pinned: bool) -> Edits:
    """Return the ids for the names in `exclude_peers` and, unless it is `pinned` anyway, in `peer` and `site`.

    An unknown `peer` stays, as it may be the id of a machine that joins later. Raise Refusal for an ambiguous name.
    """
    names = MachineNames()

    def list_peer_ids(text: str) -> tuple[str, ...]:
        place = names.find_place(text) if text and not is_peer_id(text) else None
        return place.peer_ids if place else (text,)

    edits: Edits = {}
    excluded = [peer_id for text in ensemble.exclude_peers for peer_id in list_peer_ids(text)]
    if excluded != list(ensemble.exclude_peers):
        edits["exclude_peers",] = excluded
    if pinned:
        return edits
    if ensemble.site and not ensemble.site.startswith("did:"):
        edits["site",] = names.require_place(ensemble.site).site
    for name, node in ensemble.nodes.items():
        peer_ids = list_peer_ids(node.peer)
        peer_id = require_unique(peer_ids, node.peer, what="machines", spell=str, code="ambiguous_name")
        if peer_id and peer_id != node.peer:
            edits["nodes", name, "peer"] = peer_id
    return edits
