"""Finds the location of this machine by the address that other sites see, on the queue `network`."""

from __future__ import annotations

from celery import shared_task

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.capability.rules.location import AddressObservation, find_agreed_address
from node.capability.services import record_observed_location
from node.peers.services import host
from node.selectors import local_node
from workers.probes.geoip import VARIABLE, database, place_of
from workers.runtime.alone import alone


@shared_task
@alone
def locate() -> None:
    """Look up where this machine is, if enough peers agree on its address, and store the result."""
    record_observed_location(local_node(), looked_up())


def looked_up() -> dict[str, object]:
    """Return place, coordinates, address and observers, or only `detail` with what is missing."""
    path = database()
    if path is None:
        return {"detail": f"{VARIABLE} names no database of addresses"}
    try:
        seen = [AddressObservation(*one) for one in host.query_p2p_host("observed")]
        found = find_agreed_address(seen, NUMBERS.location_observers)
        if found is None:
            return {
                "detail": f"fewer than {NUMBERS.location_observers} peers in different networks agree on a "
                "public address of this site"
            }
        place, coordinates = place_of(path, found.address)
    except Refusal as refusal:
        return {"detail": refusal.detail}
    if not place:
        return {"detail": f"{path.name} does not know {found.address}"}
    return {
        "place": place,
        "coordinates": coordinates,
        "address": found.address,
        "observers": found.observers,
    }
