"""Chunks and results over a real WebSocket. This process plays both sites: its behaviors answer its own requests."""

import asyncio
import os
import socket
import threading
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest
import uvicorn
from channels.routing import URLRouter
from django.db import connection
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from capabilities.services import ensure_peer_identity
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.models import Allocation, Job
from deployments.remote.services.grants import grant_ensemble_access, revoke_ensemble_access
from deployments.results.views import build_results_response
from deployments.rules.progress import Progress, ProgressKind
from deployments.uploads import site_downloads
from deployments.uploads.services import get_upload_store
from dmsweb.sockets import download
from dmsweb.sockets.urls import peer_site_urlpatterns
from node.actors.dispatch import get_behavior, run_and_audit_handler
from node.actors.registry import Call
from node.models import Peer
from node.peers.rules.delivery import Unreachable
from node.peers.services.peers import record_peer_failure, upsert_peer
from node.selectors import get_own_site_name
from tests.support.node.remote_logs import here, row, there
from tests.support.rows import make_spec_document
from tests.support.services import wait_for
from tests.support.storage.file_store import upload_folder
from workers.streams import site_download
from workers.uploads import fetcher
from workers.uploads.fetcher import OrchestratorSource
from workers.uploads.inputs import fetch_bundle_and_run
from workers.uploads.store import BundleStore
from workers.uploads.trees import ensure_bundle_tree

__all__ = ["here", "row", "there"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
CONTENT = os.urandom(5 << 20)


@pytest.fixture
def link(here, there, row, tmp_path):
    """An allocation at the other site mounts an upload of ten chunks."""
    (tmp_path / "file").write_bytes(CONTENT)
    origin = get_upload_store(row.owner)
    digest = origin.commit_bundle(upload_folder(origin, tmp_path / "file")).digest
    execution = {"type": "docker", "params": {"files": [{"path": "/in", "bundle": digest}]}}
    Allocation.objects.update(spec=make_spec_document(execution=execution))
    Job.objects.create(deployment=row.deployment, site=there.did, epoch=3)
    grant_ensemble_access(there.did, row.deployment_id)
    row.deployment.site, row.owner.kind = there.did, Identity.Kind.PEER
    call = Call(ensure_peer_identity(there.did), here.node, timezone.now(), source="peer")

    def answer(envelope):
        with closing(connection):
            return run_and_audit_handler(get_behavior(envelope.behavior), call, envelope.payload()).wire()

    there.answer = answer
    server = uvicorn.Server(uvicorn.Config(URLRouter(peer_site_urlpatterns), lifespan="off", log_config=None))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        upsert_peer(
            there.record(addresses=[f"http://127.0.0.1:{listener.getsockname()[1]}"]), Peer.Via.JOINED
        )
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        yield SimpleNamespace(
            digest=digest,
            origin=origin,
            chunks=next(origin.read_entries(digest)).chunks,
            source=OrchestratorSource(row),
            target=BundleStore(tmp_path / "target"),
        )
        wait_for(lambda: server.started, what="the server")
        server.should_exit = True
        thread.join()
    assert download.DOWNLOADS.used == 0


def fetch_file(link) -> bytes:
    unpack = partial(ensure_bundle_tree, link.target, link.digest)
    return fetch_bundle_and_run(link.target, link.digest, link.source, unpack).read_bytes()


def count_requests(there) -> tuple[int, int]:
    """Return how many messages have asked for a ticket, and how many for anything else."""
    tickets = sum("Stream" in envelope.payload() for envelope in there.seen)
    return tickets, len(there.seen) - tickets


def test_content_is_sent_in_one_stream(link, there):
    assert fetch_file(link) == CONTENT
    assert count_requests(there) == (1, 1)


def test_small_edit_of_a_large_folder_takes_one_message(link, there, charged, tmp_path):
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "data").write_bytes(CONTENT)
    for number in range(500):
        (folder / f"{number}.py").write_bytes(os.urandom(2_000))
    for text in (b"first", b"second"):
        (folder / "train.py").write_bytes(text)
        link.digest = link.origin.commit_bundle(upload_folder(link.origin, folder)).digest
        execution = {"type": "docker", "params": {"files": [{"path": "/in", "bundle": link.digest}]}}
        Allocation.objects.update(spec=make_spec_document(execution=execution))
        there.seen.clear(), charged.clear()
        read = partial(link.target.file, link.digest, "train.py", 10)
        assert fetch_bundle_and_run(link.target, link.digest, link.source, read) == text
    assert count_requests(there) == (0, 1) and sum(charged) < 200_000


@pytest.mark.parametrize("obstacle", ["no route", "no slot", "expired ticket"])
def test_messages_carry_the_content_if_the_socket_does_not_open(link, there, monkeypatch, obstacle):
    if obstacle == "no route":
        monkeypatch.setattr(site_download, "PATH", "/ws/not-passed/")
    elif obstacle == "no slot":
        monkeypatch.setitem(NUMBERS.__dict__, "downloads_at_once", 0)
    else:
        monkeypatch.setattr(site_downloads, "TICKET_LIFETIME_S", -1)
    assert fetch_file(link) == CONTENT
    assert count_requests(there) == (1, 11)


def test_broken_stream_resumes_and_sends_no_chunk_twice(link, there, monkeypatch):
    sent = []

    def break_after_four(site, subject, chunks):
        sent.extend(chunks[:4])
        yield from site_downloads.stream_download(site, subject, chunks[:4])
        raise ConnectionResetError

    monkeypatch.setattr(download, "stream_download", break_after_four)
    assert fetch_file(link) == CONTENT
    assert (tuple(sent), count_requests(there)) == (link.chunks, (3, 1))


def test_lender_that_cannot_reach_the_borrower_reports_it_and_then_continues(link, there, monkeypatch):
    monkeypatch.setattr(fetcher, "REPORT_WAIT_AFTER_S", 0)
    monkeypatch.setattr(fetcher, "PAUSE_S", 0)
    there.failures = [Unreachable("connect", "no route to 10.1.2.3", again=True) for _ in range(4)]
    progress: list[str] = []
    verify = partial(link.target.verify, link.digest)
    fetch_bundle_and_run(link.target, link.digest, link.source, verify, report=progress.append)
    reason = f"{get_own_site_name()} cannot reach there. Run ./dms doctor on there"
    assert progress[:3] == [
        *[Progress(f"waits: cannot fetch its files: {reason}", ProgressKind.BLOCKED)] * 2,
        "fetching files",
    ]
    assert progress[-1] == "fetching files: 5 of 5 MiB"


def test_awaited_results_name_the_site_that_cannot_be_reached(link, there, row):
    Allocation.objects.update(
        status="completed", spec=make_spec_document(results=["out"]), ended_at=timezone.now()
    )
    record_peer_failure(Peer.objects.get(), PlainText("no route"))
    with pytest.raises(Refusal, match="are on there, which this site cannot reach") as refused:
        build_results_response(Allocation.objects.get(), row.owner, "", 0)
    assert refused.value.code == "results_awaited"


def test_stream_gives_no_chunk_of_other_files(link):
    private = link.origin.add(b"not for this job")
    for chunk in (private, "0" * 64):
        content = link.source.fetch(link.digest, [link.chunks[:2], [chunk]])
        assert next(content) + next(content) == CONTENT[: 1 << 20]
        with pytest.raises(Refusal, match="does not belong to these files"):
            next(content)
    with pytest.raises(Refusal, match="not found"):
        next(link.source.fetch(private, [[private], [private]]))


@pytest.mark.parametrize("code", ["not_found", "not_authorized"])
def test_running_stream_ends_with_its_allocation_or_its_grant(link, there, row, monkeypatch, code):
    send = download.SiteDownloadConsumer.send

    async def send_and_stall(self, **message):
        await send(self, **message)
        if "bytes_data" in message:
            await asyncio.Event().wait()

    monkeypatch.setattr(download.SiteDownloadConsumer, "send", send_and_stall)
    content = link.source.fetch(link.digest, [[chunk] for chunk in link.chunks])
    next(content)
    if code == "not_found":
        Allocation.objects.update(status="terminated")
    else:
        revoke_ensemble_access(there.did, row.deployment_id)
    with pytest.raises(Refusal) as refused:
        list(content)
    assert refused.value.code == code


def test_owner_storage_limit_applies_to_streamed_downloads(link, monkeypatch):
    monkeypatch.setitem(NUMBERS.__dict__, "files_of_owner_max_bytes", len(CONTENT) - 1)
    with pytest.raises(Refusal, match="your files on this site"):
        fetch_file(link)
    assert link.target.size < len(CONTENT)


@pytest.fixture
def charged(monkeypatch):
    """The sizes that transfers have reserved of a machine's rate for guests. Each has to wait for two keepalives."""
    sizes = []
    monkeypatch.setattr(download, "KEEPALIVE_S", 0.001)
    monkeypatch.setattr(GuestRateLimit, "reserve", lambda self, size, **_: sizes.append(size) or 0.0025)
    return sizes


def test_uploads_of_guests_wait_for_the_rate_limit(link, charged):
    assert fetch_file(link) == CONTENT
    assert sum(charged) == pytest.approx(len(CONTENT), rel=0.01)
