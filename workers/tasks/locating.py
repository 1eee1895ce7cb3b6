"""Finds the location of this machine by the address that other sites see, on the queue `network`."""

from celery import shared_task

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.peers.services import host
from node.profile.rules.location import AddressObservation, find_agreed_address
from node.profile.services import record_observed_location
from node.selectors import local_node
from workers.probes.geoip import VARIABLE, find_geoip_database, geolocate_address
from workers.runtime.task_locks import run_exclusively


@shared_task(name="workers.tasks.locating.locate")
@run_exclusively
def locate_machine() -> None:
    """Look up where this machine is, if enough peers agree on its address, and store the result."""
    record_observed_location(local_node(), look_up_location())


def look_up_location() -> dict[str, object]:
    """Return place, coordinates, address and observers, or only `detail` with what is missing."""
    path = find_geoip_database()
    if path is None:
        return {"detail": f"{VARIABLE} names no database of addresses"}
    try:
        observations = [AddressObservation(*fields) for fields in host.query_p2p_host("observed")]
        consensus = find_agreed_address(observations, NUMBERS.location_observers)
        if consensus is None:
            return {
                "detail": f"fewer than {NUMBERS.location_observers} peers in different networks agree on a "
                "public address of this site"
            }
        place, coordinates = geolocate_address(path, consensus.address)
    except Refusal as refusal:
        return {"detail": refusal.detail}
    if not place:
        return {"detail": f"{path.name} does not know {consensus.address}"}
    return {
        "place": place,
        "coordinates": coordinates,
        "address": consensus.address,
        "observers": consensus.observers,
    }
