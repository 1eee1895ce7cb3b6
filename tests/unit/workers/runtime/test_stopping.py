"""Work that waits for another machine leaves when its worker stops, counts no failure, and is due at once."""

import hashlib
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from deployments.bids.services.rounds import list_uncollected_rounds
from deployments.models import BidRequest, Part
from deployments.remote.services.parts import list_due_parts
from node.actors import actor
from node.actors.rules.limits import Mailbox
from node.models import BenchmarkRun, Outgoing, Peer
from node.outside import OUTSIDE
from node.peers.services import outgoing
from node.profile import services
from node.workers.stopping import STOPPING, Interrupted, raise_if_stopping, signal_worker_stop
from tests.support.deployments import factories
from tests.support.node.hardware import FixedProbe
from workers.probes import benchmark as probes
from workers.tasks import sites
from workers.uploads.downloads import ensure_downloaded
from workers.uploads.store import BundleStore
from workers.uploads.web import ALLOWED_VARIABLE
from workers.volumes.folders import (
    lock_new_volumes,
    measure_folder_bytes,
    prepare_volume_mounts,
    set_volume_folder_aside,
)

WAIT_S = 30


@pytest.fixture(autouse=True)
def next_worker() -> Iterator[None]:
    actor.stop_local_actor()  # it has the key of another test's node
    yield
    STOPPING.clear()
    actor.stop_local_actor()


@contextmanager
def silent_server(says: bytes = b"", heard: Callable[[], None] = lambda: None) -> Iterator[str]:
    """Give the address of a server that falls silent after `says`. The worker is then told to stop."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(WAIT_S)
        over = threading.Event()

        def serve() -> None:
            with server.accept()[0] as link:
                link.recv(65_536)
                link.sendall(says)
                heard()
                signal_worker_stop()
                over.wait(WAIT_S)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.getsockname()[1]}"
            assert thread.is_alive(), "the work waited until the server gave up"
        finally:
            over.set()
            thread.join()


def site_at(address: str) -> Peer:
    return Peer.objects.create(did=encode_did_key(PrivateKey.generate().public), addresses=[address])


@pytest.mark.django_db(databases=["default", "nonces"])
def test_interrupted_request_to_a_site_stays_due_without_counting_a_try(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sites, "NUMBERS", replace(NUMBERS, part_ask_timeout_s=2 * WAIT_S))
    deployment = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        factories.make_ensemble({"one": factories.make_allocation()}),
    )
    with silent_server() as address:
        peer = site_at(address)
        part = Part.objects.create(
            deployment=deployment, site=peer.did, epoch=1, generation=1, state="reverting"
        )
        sites.advance_part(part.pk)
    part.refresh_from_db()
    assert (part.tries, part.trouble, list(list_due_parts(timezone.now()))) == (0, "", [part.pk])
    assert Peer.objects.get().state == peer.state


@pytest.mark.django_db(databases=["default", "nonces"])
def test_interrupted_message_delivery_does_not_count_as_an_attempt() -> None:
    factories.make_node()
    with silent_server() as address:
        peer, never = site_at(address), timezone.now().replace(year=2100, day=1)
        Outgoing.objects.create(peer=peer, key="one", behavior="/public/status", payload={}, expires_at=never)
        with pytest.raises(Interrupted):
            outgoing.deliver_outgoing(peer)
    assert (Outgoing.objects.get().attempts, outgoing.list_peers_with_due_messages(timezone.now())) == (
        0,
        [peer],
    )


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
def test_interrupted_bidding_round_stays_open_and_blames_no_site() -> None:
    node = factories.make_node()
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": factories.make_allocation()})
    )
    with silent_server() as address:
        request = BidRequest.objects.create(
            deployment=deployment,
            ensemble_id=deployment.pk,
            round=1,
            request={"Request": [{"V1": {"NodeID": "here"}}]},
            asked=[site_at(address).did],
        )
        sites.collect_bids(request.pk)
    request.refresh_from_db()
    soon = request.created_at + timedelta(seconds=NUMBERS.sites_sweep_s)
    assert (list(list_uncollected_rounds(soon)), request.unanswered) == ([request.pk], {})


@pytest.mark.parametrize("length", [b"Content-Length: 8\r\n", b""])
def test_interrupted_download_stays_a_partial_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, length: bytes
) -> None:
    monkeypatch.setenv(ALLOWED_VARIABLE, "127.0.0.1")
    store, checksum = BundleStore(tmp_path), f"sha256:{hashlib.sha256(b'all of it').hexdigest()}"
    begun = threading.Event()
    with (
        silent_server(b"HTTP/1.1 200 OK\r\n" + length + b"\r\nall ", lambda: begun.wait(WAIT_S)) as address,
        pytest.raises(Interrupted),
    ):
        ensure_downloaded(store, address, checksum, validate_size=lambda size: begun.set())
    assert sorted(path.suffix for path in store.downloads_folder.iterdir()) == [".part"]


@pytest.mark.django_db
def test_interrupted_benchmark_is_requested_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe())
    monkeypatch.setattr(
        FixedProbe, "benchmark", lambda _, budget_s: probes.benchmark_machine(tmp_path, budget_s, 1)
    )
    node = factories.make_node()
    row = services.request_benchmark(node)
    signal_worker_stop()
    with pytest.raises(Interrupted):
        services.measure(row.pk)
    assert services.sweep_benchmarks(node, timezone.now()) == row


@pytest.mark.django_db
def test_abandoned_benchmark_stores_no_results(monkeypatch: pytest.MonkeyPatch) -> None:
    def paused(probe: FixedProbe, budget_s: float) -> dict[str, Any]:
        services.sweep_benchmarks(node, timezone.now().replace(year=2100, day=1))
        return {}

    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe())
    monkeypatch.setattr(FixedProbe, "benchmark", paused)
    node = factories.make_node()
    services.measure(services.request_benchmark(node).pk)
    assert BenchmarkRun.objects.get().status == "failed"


def test_volume_measurement_is_interrupted_when_the_worker_stops(tmp_path: Path) -> None:
    signal_worker_stop()
    with pytest.raises(Interrupted):
        measure_folder_bytes(tmp_path)


def test_partly_initialized_volume_still_counts_as_new(tmp_path: Path) -> None:
    def mount() -> Any:
        return prepare_volume_mounts(
            [{"src": "data", "mount_destination": "/data"}], home=tmp_path, owner_did="a", allowances=()
        )[0]

    def interrupted() -> None:
        with lock_new_volumes([mount()]):
            (mount().source / "half").touch()
            raise Interrupted

    with pytest.raises(Interrupted):
        interrupted()
    assert mount().new
    with lock_new_volumes([mount()]):
        (mount().source / "rest").touch()
    assert not mount().new
    folder = mount().source
    set_volume_folder_aside(tmp_path, folder.parent.name, "data", "old")
    with pytest.raises(Interrupted):
        interrupted()
    set_volume_folder_aside(tmp_path, folder.parent.name, "data", "older")
    assert sorted(path.name for path in folder.parent.iterdir()) == ["old", "older"]


def test_message_gets_503_when_its_handler_is_interrupted() -> None:
    mailbox = Mailbox(8, 1)
    signal_worker_stop()
    with pytest.raises(Refusal, match="stopping") as refused:
        mailbox.put(raise_if_stopping).result(WAIT_S)
    mailbox.stop()
    assert refused.value.status == 503
