"""What another site runs for this one: its log, its usage, restart and stop, asked for and answered by messages."""

import json
import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.utils import timezone
from websockets.sync.server import ServerConnection, serve

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine.desired_state import (
    request_allocation_restart,
    request_allocation_stop,
)
from deployments.logs.rules.cursor import pack_log_pieces
from deployments.logs.rules.query import PREVIOUS, LogQuery
from deployments.models import Allocation, AllocationSample, Deployment, DeploymentEvent, Part
from deployments.remote.messages import JobState
from deployments.remote.services.received_reports import apply_job_report
from deployments.rules import states
from deployments.versions.services import add_version_if_changed
from deployments.worker_interfaces import ExecCommand, OpenFailedError
from node.models import Node, Peer
from node.peers.rules.delivery import Unreachable
from node.peers.selectors.names import get_site_name
from node.peers.services.peers import upsert_peer
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import step_parts
from tests.support.node.fake_p2p_host import FakeP2pHost, install_fake_host
from tests.support.node.remote_logs import LINES, LogProvider, here, row, there
from tests.support.rows import create_instance_row
from tests.support.tls_proxy import TlsProxy, run_tls_proxy
from workers.exec.terminals import AllocationTerminals
from workers.logs import remote as logs
from workers.logs import storage
from workers.logs.source import AllocationLogs
from workers.remote.samples import RemoteSampler

__all__ = ["here", "row", "there"]

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def text(row: Allocation, **query: Any) -> bytes:
    return b"".join(AllocationLogs().read(row.pk, LogQuery(**query)))


WHOLE = b"".join(line for _, _, line in LINES)


def test_remote_log_is_fetched_in_parts_and_filtered_locally(row: Allocation, there: LogProvider) -> None:
    assert text(row) == WHOLE
    assert [what for what, _ in there.asked] == ["logs"] * 4
    assert there.asked[0][1]["AllocName"] == "here.one~3"
    assert there.asked[0][1]["Epoch"] == 3
    assert text(row, search="line 7") == b"line 7\n"
    assert text(row, search="line 7", timestamps=True).endswith(b"Z line 7\n")
    assert text(row, follow=True) == WHOLE


def test_log_options_are_forwarded_to_the_remote_site(row: Allocation, there: LogProvider) -> None:
    since = timezone.now()
    text(row, stream="stderr", tail=5, since=since, attempt=-1)
    asked = there.asked[0][1]
    assert (asked["Stream"], asked["Tail"], asked["Attempt"]) == ("stderr", 5, -1)
    assert asked["Since"] == since.isoformat()


def test_unreachable_or_refusing_site_fails_the_log_request_at_once(
    row: Allocation, there: LogProvider
) -> None:
    there.failures = [Unreachable("connect", "no connection to there") for _ in range(9)]
    with pytest.raises(Unreachable, match="no connection"):
        AllocationLogs().read(row.pk, LogQuery())
    there.failures = []
    there.refusal = Refusal("not_authorized", "no token for that", status=403)
    with pytest.raises(Refusal, match="there refuses: no token"):
        AllocationLogs().read(row.pk, LogQuery())


def test_log_follower_resumes_at_its_position_after_an_outage(row: Allocation, there: LogProvider) -> None:
    chunks = AllocationLogs().read(row.pk, LogQuery(follow=True))
    found = next(chunks)
    there.failures = [Unreachable("connect", "no connection") for _ in range(3)]
    found += b"".join(chunks)
    notice = f"... {get_site_name(there.did)} does not answer: trying again\n".encode()
    assert (found.replace(notice, b""), found.count(notice)) == (WHOLE, 1)


def test_attempt_on_an_unreachable_site_is_not_reported_as_unknown(
    row: Allocation, there: LogProvider
) -> None:
    storage.store_log_pieces(row, 1, [LINES])
    Allocation.objects.update(attempt=3)
    there.failures = [Unreachable("connect", "no connection") for _ in range(9)]
    with pytest.raises(Unreachable):
        text(row, attempt=2)


def test_log_of_an_ended_remote_allocation_is_stored_locally(row: Allocation, there: LogProvider) -> None:
    part = Part.objects.get()
    told = {"name": "one", "node": "here", "round": 3, "status": "completed", "attempt": 1, "exit_code": 0}
    told["ended_at"] = timezone.now().isoformat()
    assert logs.list_pending_remote_logs(timezone.now()) == []
    report = JobState(
        ensemble_id=row.deployment_id,
        epoch=3,
        sequence=9,
        generation=0,
        status="Completed",
        allocations=[told],
    )
    apply_job_report(part, report, timezone.now())
    assert logs.list_pending_remote_logs(timezone.now()) == [row.pk]
    logs.keep_if_due(row.pk)
    assert logs.list_pending_remote_logs(timezone.now()) == []
    there.failures = [Unreachable("connect", "no connection") for _ in range(9)]
    assert text(row) == WHOLE
    assert text(row, stream="stdout", tail=1) == b"line 8\n"
    assert AllocationLogs().attempts(row.pk) == [1]


@pytest.mark.parametrize("goes_on", [False, True])
def test_endless_remote_log_is_not_fetched_forever(
    row: Allocation, there: LogProvider, monkeypatch: pytest.MonkeyPatch, goes_on: bool
) -> None:
    monkeypatch.setattr(logs, "NUMBERS", replace(NUMBERS, log_max_bytes=2 * logs.PART_MIN_BYTES))
    Allocation.objects.update(status="completed", ended_at=timezone.now())
    there.answer = lambda envelope: {
        "Data": pack_log_pieces([]),
        "Cursor": str(len(there.seen)) if goes_on else "",
        "EOF": False,
        "Attempts": [1],
    }
    logs.keep_if_due(row.pk)
    assert len(there.seen) == (13 if goes_on else 2)
    assert logs.list_pending_remote_logs(timezone.now()) == []


def test_missing_remote_log_is_not_retried_forever(row: Allocation, there: LogProvider) -> None:
    Allocation.objects.update(status="completed", ended_at=timezone.now())
    there.failures = [Unreachable("connect", "no connection") for _ in range(2)]
    logs.keep_if_due(row.pk)
    assert logs.list_pending_remote_logs(timezone.now()) == [row.pk]
    there.failures = []
    there.refusal = Refusal("not_found", "no job", status=404)
    logs.keep_if_due(row.pk)
    assert logs.list_pending_remote_logs(timezone.now()) == []


def test_running_log_is_copied_once_and_survives_the_loss_of_its_site(
    row: Allocation, there: LogProvider
) -> None:
    assert logs.list_running_remote_logs() == [row.pk]
    logs.keep_if_due(row.pk)
    logs.keep_if_due(row.pk)
    assert len(there.asked) == 5
    there.refusal = Refusal("peer_ended", "this site has ended its agreement", status=403)
    assert text(row).endswith(b"stored here before\n" + WHOLE)
    Allocation.objects.update(status="failed", ended_at=timezone.now())
    logs.keep_if_due(row.pk)
    notice, _, lines = text(row).partition(b"\n")
    assert (b"may be incomplete" in notice, lines) == (True, WHOLE)


@pytest.mark.parametrize("has_arrived", [False, True])
def test_log_that_never_arrived_is_not_called_empty(
    row: Allocation, there: LogProvider, has_arrived: bool
) -> None:
    storage.store_log_pieces(row, 1, [LINES])
    Allocation.objects.update(status="failed", attempt=2, ended_at=timezone.now())
    if has_arrived:
        storage.store_log_pieces(row, 2, [])
        (storage.get_attempt_folder(row, 2) / storage.COMPLETE_MARKER).touch()
    there.refusal = Refusal("peer_ended", "this site has ended its agreement", status=403)
    logs.keep_if_due(row.pk)

    expected = b"attempt 2 wrote nothing" if has_arrived else b"this site has no log of attempt 2"
    assert expected in text(row)
    assert (b"has ended its agreement with this site" in text(row, attempt=2)) is not has_arrived


def beside_another(row: Allocation) -> None:
    """Give the allocation a neighbour, so that its stop does not end the part."""
    tree = factories.make_ensemble({name: factories.make_allocation("service") for name in ("one", "two")})
    add_version_if_changed(row.deployment, factories.parse_or_refuse(tree)[0], author="")
    create_instance_row(
        row.deployment, row.node, "here.two", round=3, status="running", attempt=1, execution_id="y-1"
    )


def test_restart_and_stop_are_sent_to_the_remote_site(row: Allocation, there: LogProvider) -> None:
    beside_another(row)
    for ask in (request_allocation_restart, request_allocation_stop):
        ask(row, actor="did:key:x", name="alice")
        step_parts(row.deployment)
    wishes = [part["Instances"] for what, part in there.asked if what == "part"]
    desired = [wish["Desired"] for instances in wishes for wish in instances if wish["Name"] == "one"]
    assert desired == ["run", "stop"]
    texts = list(DeploymentEvent.objects.filter(allocation=row).values_list("text", flat=True))
    assert texts == [
        "alice asked to restart one",
        "alice asked to stop one",
    ]
    with pytest.raises(Refusal, match="it is being stopped"):
        request_allocation_stop(row, actor="did:key:x", name="alice")
    row.refresh_from_db()
    assert row.stopping
    Allocation.objects.filter(pk=row.pk).update(desired="run", desired_attempt=0, status="completed")
    with pytest.raises(Refusal, match="is completed"):
        request_allocation_stop(row, actor="did:key:x", name="alice")
    row.refresh_from_db()
    assert not row.stopping
    assert DeploymentEvent.objects.filter(allocation=row).count() == 2
    Deployment.objects.update(status=states.COMPLETED)
    with pytest.raises(Refusal, match="only while it is running"):
        request_allocation_stop(row, actor="did:key:x", name="alice")


def test_the_attempt_of_a_replaced_instance_is_asked_for_by_its_number(
    row: Allocation, there: LogProvider
) -> None:
    Allocation.objects.update(status="failed", desired="retire", current=False)
    successor = Allocation.objects.get()
    successor.pk, successor.round, successor.attempt, successor.current = f"{row.pk}~9", 9, 2, True
    successor.node = Node.objects.get()
    successor.save(force_insert=True)
    text = b"".join(AllocationLogs().read(successor.pk, LogQuery(attempt=PREVIOUS)))
    assert b"line 9" in text and {asked["Attempt"] for _, asked in there.asked} == {1}


def test_remote_usage_is_sampled_once_with_local_timestamps(row: Allocation, there: LogProvider) -> None:
    sampler = RemoteSampler()
    before = timezone.now()
    assert [sampler.collect_samples(), sampler.collect_samples(), RemoteSampler().collect_samples()] == [
        1,
        0,
        0,
    ]
    sample = AllocationSample.objects.get()
    assert (sample.allocation_id, sample.cpu_percent, sample.kept, sample.attempt) == (row.pk, 12.5, True, 1)
    assert before <= sample.at + timedelta(seconds=3) <= timezone.now()
    there.refusal = Refusal("not_found", "no job", status=404)
    assert sampler.collect_samples() == 0
    there.refusal = None
    there.answer = lambda envelope: {"Now": 7, "Samples": "x"}
    assert RemoteSampler().collect_samples() == 0


def test_only_known_fields_of_remote_gpu_usage_are_stored(row: Allocation, there: LogProvider) -> None:
    gpu = {
        "index": 1,
        "model": "x" * 200,
        "busy_percent": 7.5,
        "vram_used_bytes": "much",
        "more": "y" * 200,
    }
    sample = {
        "allocation": "here.one",
        "at": "2020-01-01T00:00:00+00:00",
        "attempt": 1,
        "gpus": [gpu] * 100,
    }
    there.answer = lambda envelope: {"Now": "2020-01-01T00:00:03+00:00", "Samples": [sample]}
    assert RemoteSampler().collect_samples() == 1
    kept_gpus = AllocationSample.objects.get().gpus
    assert len(kept_gpus) == 64
    assert {name: value for name, value in kept_gpus[0].items() if value is not None} == {
        "index": 1,
        "model": "x" * 100,
        "busy_percent": 7.5,
    }


def test_terminal_refused_by_the_remote_site_reports_the_reason(row: Allocation, there: LogProvider) -> None:
    there.refusal = Refusal("too_many_sessions", "this site has 64 terminals open", status=429)
    with pytest.raises(OpenFailedError, match="64 terminals") as refused:
        AllocationTerminals().open(row.pk, ExecCommand(argv=("true",)))
    assert refused.value.code == "too_many_sessions"
    there.refusal = None
    with pytest.raises(OpenFailedError, match="no path to a terminal"):
        AllocationTerminals().open(row.pk, ExecCommand(argv=("true",)))
    assert AllocationTerminals().runs(row.pk)
    Allocation.objects.update(status="completed")
    assert not AllocationTerminals().runs(row.pk)
    AllocationTerminals().end(row.pk, "handle")


def test_malformed_log_response_is_rejected(row: Allocation, there: LogProvider) -> None:
    there.answer = lambda envelope: {"Data": "x", "Cursor": "", "EOF": True}
    with pytest.raises(Unreachable, match="not a part of a log"):
        text(row)


def says_hello(connection: ServerConnection) -> None:
    """Play the site's end of a terminal whose command writes a word and ends."""
    connection.send(json.dumps({"started": {"window": 1024}}))
    connection.send(b"hello")
    connection.send(json.dumps({"exit": 7}))


@pytest.fixture
def door(tmp_path: Path) -> Iterator[TlsProxy]:
    """The other site's door to terminals, with a certificate that it made itself."""
    with serve(says_hello, "127.0.0.1", 0) as server, run_tls_proxy(tmp_path) as proxy:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        proxy.upstream = server.socket.getsockname()
        yield proxy


def test_terminal_uses_https_with_the_site_certificate_when_messages_use_libp2p(
    row: Allocation, there: LogProvider, door: TlsProxy
) -> None:
    multiaddr = f"/ip4/127.0.0.1/tcp/7/p2p/{there.key.public.peer_id()}"
    dead, good = "https://127.0.0.1:1", f"https://127.0.0.1:{door.port}"
    upsert_peer(there.record(addresses=[multiaddr, dead, good], tls=door.fingerprint), Peer.Via.HELLO)
    Peer.objects.update(used_address=multiaddr)
    there.answer = lambda envelope: {"Path": "/ws/site/exec/x/"}
    with install_fake_host(FakeP2pHost()):
        terminal = AllocationTerminals().open(row.pk, ExecCommand(argv=("true",)))
    assert (terminal.read(), terminal.read(), terminal.wait()) == (("stdout", b"hello"), None, 7)
    terminal.close()


def test_terminal_at_a_site_with_only_libp2p_is_refused_with_the_fix(
    row: Allocation, there: LogProvider
) -> None:
    multiaddr = f"/ip4/127.0.0.1/tcp/7/p2p/{there.key.public.peer_id()}"
    upsert_peer(there.record(addresses=[multiaddr]), Peer.Via.HELLO)
    there.answer = lambda envelope: {"Path": "/ws/site/exec/x/"}
    with (
        install_fake_host(FakeP2pHost()),
        pytest.raises(OpenFailedError, match="only over libp2p.*machines connection anywhere") as refused,
    ):
        AllocationTerminals().open(row.pk, ExecCommand(argv=("true",)))
    assert refused.value.code == "no_https"
