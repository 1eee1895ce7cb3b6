"""Where a machine is by its address: a real database, enough observers, and what the owner says before all."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import RequestedNode
from deployments.bids.services.bid_terms import Bidder
from deployments.bids.services.bidding import list_location_mismatches
from node.actors import invocation
from node.machines.services.capacity import CapacityChecker
from node.models import NetworkHost, Node, NodeEvent
from node.outside import OUTSIDE
from node.profile.services import describe_location_source, find_node_coordinates, place_of
from tests.support.mmdb import write_database
from tests.support.node.messaging import create_local_site
from workers.probes import geoip
from workers.tasks.locating import locate_machine

RECORDS: dict[str, Any] = {
    "9.9.9.0/24": {
        "continent": {"code": "EU"},
        "country": {"iso_code": "CH"},
        "city": {"names": {"en": "Zürich"}},
        "location": {"accuracy_radius": 20, "latitude": 47.3667, "longitude": 8.55},
    },
    "8.0.0.0/8": {"continent_code": "NA", "country_code": "US", "latitude": 37.751, "longitude": -97.822},
    "6.0.0.0/8": {"city": "Tokyo", "latitude": "35.6895", "longitude": "139.6917"},
    "5.0.0.0/8": {
        "city": "Perth",
        "location": {"accuracy_radius": 500, "latitude": -31.9, "longitude": 115.9},
    },
    "4.0.0.0/8": {"city": "Nowhere", "latitude": 91.0, "longitude": 0.0},
    "1.1.0.0/16": {"something": {"else": "here"}},
}
SWISS = {"continent": "Europe", "country": "CH", "city": "Zürich"}
databases = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])


@pytest.fixture
def file(tmp_path, monkeypatch):
    path = write_database(tmp_path / "places.mmdb", RECORDS)
    monkeypatch.setenv(geoip.VARIABLE, str(path))
    return path


def test_location_is_read_from_both_geoip_record_formats(file):
    assert geoip.geolocate_address(file, "9.9.9.9") == (SWISS, [47.4, 8.6])
    assert geoip.geolocate_address(file, "6.1.2.3") == ({"city": "Tokyo"}, [35.7, 139.7])
    assert geoip.geolocate_address(file, "1.1.1.1") == geoip.geolocate_address(file, "7.7.7.7") == ({}, [])


def test_country_centroid_and_imprecise_location_give_no_coordinates(file):
    assert geoip.geolocate_address(file, "8.1.2.3") == ({"continent": "North America", "country": "US"}, [])
    assert geoip.geolocate_address(file, "5.1.2.3") == ({"city": "Perth"}, [])
    assert geoip.geolocate_address(file, "4.1.2.3") == ({"city": "Nowhere"}, [])


def test_invalid_geoip_database_is_refused(tmp_path):
    for path in (tmp_path / "missing.mmdb", tmp_path / "text.mmdb"):
        if path.name == "text.mmdb":
            path.write_text("no database")
        with pytest.raises(Refusal, match=path.name) as caught:
            geoip.geolocate_address(path, "9.9.9.9")
        assert caught.value.code == "bad_geoip_database"


class Seen:
    """A host with these observations: `count` peers in networks of their own."""

    def __init__(self, address: str, count: int) -> None:
        self.rows = [[f"peer{index}", f"5.{index}.0.1", address] for index in range(count)]

    def query_host(self, what: str, timeout_s: float) -> Any:
        assert what == "observed"
        return self.rows


@pytest.fixture
def here(monkeypatch):
    monkeypatch.delenv("DMS_P2P", raising=False)
    with create_local_site() as made:
        later = timezone.now() + timedelta(days=1)  # it goes on living, however long the test takes
        NetworkHost.objects.create(pk=NetworkHost.ONE, state=NetworkHost.State.UP, beat_at=later)
        yield made


def located(monkeypatch, address: str, count: int) -> Node:
    monkeypatch.setattr(OUTSIDE, "network", Seen(address, count))
    locate_machine()
    return Node.objects.get()


@databases
def test_location_needs_enough_observers_and_is_used_for_bids(here, file, monkeypatch):
    node = located(monkeypatch, "9.9.9.9", 2)
    assert place_of(node) == {}
    assert "fewer than 3" in describe_location_source(node)["detail"]
    assert list_location_mismatches(node, "n", {"accept": [{"continent": "EU"}]})[0].available.startswith(
        "unknown: fewer"
    )
    node = located(monkeypatch, "9.9.9.9", 3)
    assert place_of(node) == SWISS
    assert (describe_location_source(node)["from"], describe_location_source(node)["observers"]) == (
        "observed",
        3,
    )
    assert not list_location_mismatches(node, "n", {"accept": [{"continent": "EU", "city": "Zürich"}]})
    assert list_location_mismatches(node, "n", {"reject": [{"country": "CH"}]})
    (event,) = NodeEvent.objects.filter(text__contains="public address")
    assert "Zürich" in event.text


@databases
def test_configured_location_overrides_the_observed_one(here, file, monkeypatch):
    located(monkeypatch, "9.9.9.9", 5)

    def asked(path: str, **payload: Any) -> dict[str, Any]:
        return invocation.invoke(identity=here.root, path=path, payload=payload, source="rest").wire()

    registered = asked("/dms/node/capability/get")["Registered"]
    assert (registered["Location"], registered["Located"]["from"]) == (SWISS, "observed")
    asked("/dms/node/capability/set", Location={"continent": "Asia"})
    registered = asked("/dms/node/capability/get")["Registered"]
    assert (registered["Location"], registered["Located"]["from"]) == ({"continent": "Asia"}, "configured")
    (entry,) = asked("/dms/node/status").values()
    assert entry["location"]["continent"] == "Asia"
    assert entry["location"]["located"]["from"] == "configured"


@databases
def test_observed_coordinates_are_reported_only_with_the_observed_location(here, file, monkeypatch):
    node = located(monkeypatch, "9.9.9.9", 3)

    def told() -> list[str]:
        asked = RequestedNode(name="n", parts=())
        bid, _ = Bidder(
            node, "e", 1, timezone.now(), CapacityChecker(node, None).compute_spare_capacity(), ""
        ).build_bid(asked)
        coordinates: list[str] = bid["Terms"]["Coordinates"]
        return coordinates

    assert (find_node_coordinates(node), told()) == ((47.4, 8.6), ["47.4", "8.6"])
    node.location = {"continent": "Europe", "country": "CH"}
    assert (find_node_coordinates(node), told()) == (None, [])
    node.location = SWISS
    assert find_node_coordinates(node) == (47.4, 8.6)
    node.location = SWISS | {"coordinates": "nowhere"}
    assert find_node_coordinates(node) is None


@databases
def test_an_owner_sets_coordinates_with_their_city(here):
    def set_to(**place: str) -> dict[str, Any]:
        return invocation.invoke(
            identity=here.root, path="/dms/node/capability/set", payload={"Location": place}, source="rest"
        ).wire()

    registered = set_to(**SWISS, coordinates="47.3667, 8.55")["Registered"]
    assert (registered["Location"], registered["Located"]["coordinates"]) == (SWISS, [47.4, 8.6])
    assert find_node_coordinates(Node.objects.get()) == (47.4, 8.6)
    for wrong in ("91,0", "nan,0", "5", "here"):
        with pytest.raises(Refusal, match="not coordinates"):
            set_to(**SWISS, coordinates=wrong)
    with pytest.raises(Refusal, match="need their city"):
        set_to(continent="Europe", coordinates="47.3667,8.55")
    assert find_node_coordinates(Node.objects.get()) == (47.4, 8.6)


@databases
@pytest.mark.parametrize(
    ("address", "said"), [("10.0.0.1", "fewer than 3"), ("7.7.7.7", "does not know 7.7.7.7")]
)
def test_unknown_location_reports_the_reason_and_how_to_set_it(here, file, monkeypatch, address, said):
    found = describe_location_source(located(monkeypatch, address, 4))
    assert found["from"] == "unknown"
    assert said in found["detail"]
    assert "--location" in found["hint"]


@databases
def test_missing_geoip_database_is_reported_with_its_variable(here, monkeypatch):
    monkeypatch.delenv(geoip.VARIABLE, raising=False)
    assert geoip.VARIABLE in describe_location_source(located(monkeypatch, "9.9.9.9", 4))["detail"]
