"""Results on their way from another site: at every moment a reader gets all of them or is told to wait."""

import base64
import errno
import gc
import io
import os
import shutil
import tarfile
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.db import connection
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import compute_chunk_digest, iter_chunk_sizes
from deployments.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.models import Allocation
from deployments.results.checkpoints import find_saved_results
from deployments.results.versions import (
    describe_awaited_results,
    load_recorded_results,
)
from deployments.results.views import build_results_response
from deployments.worker_interfaces import ExecCommand
from node.actors.rules.envelope import Envelope
from node.models import Peer
from node.selectors import local_node
from tests.support.archives import make_archive
from tests.support.node.remote_logs import LogProvider, here, row, there
from tests.support.results import build_version, pack_files, store_results
from tests.support.rows import make_spec_document
from workers.exec.terminals import AllocationTerminals
from workers.logs.remote import list_pending_remote_logs
from workers.logs.storage import get_attempt_folder
from workers.results.remote import fetch_if_due, list_pending_remote_results
from workers.results.store import ResultsStore

__all__ = ["here", "row", "there"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


@pytest.fixture
def ended(row: Allocation, there: LogProvider, tmp_path: Path) -> Allocation:
    """The second attempt of an allocation has ended on the other site, and has left the file `out`."""
    shutil.rmtree(ResultsStore.for_job(row).root, ignore_errors=True)
    offer(there, tmp_path, make_archive("0=learned").read())
    row.spec, row.status, row.attempt, row.ended_at = (
        make_spec_document(results=["out"]),
        "failed",
        2,
        timezone.now(),
    )
    row.save()
    return row


def offer(there: LogProvider, folder: Path, archive: bytes) -> list[int]:
    """Let the other site have these results. Return the list that gets the size of each chunk that it sends."""
    store, sent = ResultsStore(folder / "there"), []
    digest, _ = build_version(store, ["out"], archive)

    def answer(envelope: Envelope) -> dict[str, Any]:
        if envelope.behavior.endswith("/version"):
            return {"Bundle": digest, "Places": ["/work/out"]}
        chunks = [store.read(name) for name in envelope.payload()["Parts"]]
        sent.extend(map(len, chunks))
        return {"Parts": [base64.b64encode(chunk).decode() for chunk in chunks]}

    there.answer = answer
    return sent


@async_to_sync
async def body(answer: Any) -> bytes:
    return b"".join([chunk async for chunk in answer])


def read(allocation: Allocation) -> bytes | str:
    """Return the content of `out`, or the code of the refusal."""
    try:
        answer: Any = build_results_response(allocation, allocation.owner, "out", 0)
    except Refusal as refusal:
        return refusal.code
    with tarfile.open(fileobj=io.BytesIO(body(answer))) as tar:
        return tar.extractfile("out").read()


def before_each_query(step: Callable[[], object]) -> Any:
    """Let `step` happen before every query of a block, as another process could."""
    busy: list[bool] = []

    def wrapper(execute: Callable[..., Any], *query: Any) -> Any:
        if not busy:
            busy.append(True)
            step()
            busy.clear()
        return execute(*query)

    return connection.execute_wrapper(wrapper)


def test_reader_is_asked_to_wait_until_results_are_fully_copied(ended: Allocation) -> None:
    seen = set()
    with before_each_query(lambda: seen.add(read(ended))):
        fetch_if_due(ended.pk)
    assert seen == {"results_awaited", b"learned"}
    assert read(ended) == b"learned"


@pytest.mark.parametrize(("first_count", "further_count"), [(9, 0), (2, 1)])
def test_chunks_that_come_with_the_version_are_not_requested(
    ended: Allocation, there: LogProvider, tmp_path: Path, first_count: int, further_count: int
) -> None:
    store, answer, requests = ResultsStore(tmp_path / "there"), there.answer, []

    def answer_with_chunks(envelope: Envelope) -> dict[str, Any]:
        if "Bundle" not in (response := answer(envelope)):
            requests.append(envelope)
            return response
        digest = response["Bundle"]
        names = [digest, *store.read_bundle(digest).list, *dict(iter_chunk_sizes(store.read_entries(digest)))]
        chunks = [*map(store.read, names[:first_count]), b"foreign"]
        return response | {"Parts": [base64.b64encode(chunk).decode() for chunk in chunks]}

    there.answer = answer_with_chunks
    fetch_if_due(ended.pk)
    assert (read(ended), len(requests)) == (b"learned", further_count)
    assert ResultsStore.for_job(ended).list_missing_chunks([compute_chunk_digest(b"foreign")])


def test_results_that_arrive_during_a_request_are_found(ended: Allocation) -> None:
    with before_each_query(lambda: fetch_if_due(ended.pk)):
        assert read(ended) == b"learned"


def test_results_of_an_earlier_attempt_are_not_served_for_a_later_one(ended: Allocation) -> None:
    ended.attempt = 1
    store_results(ended, "/work/out", "0=outdated")
    ended.attempt = 2
    assert read(ended) == "results_awaited"
    fetch_if_due(ended.pk)
    assert read(ended) == b"learned"


def test_results_are_fetched_after_a_long_outage(ended: Allocation) -> None:
    Allocation.objects.update(ended_at=timezone.now() - timedelta(days=3))
    assert list_pending_remote_results(timezone.now()) == [ended.pk]
    fetch_if_due(ended.pk)
    assert read(ended) == b"learned" and list_pending_remote_results(timezone.now()) == []


def test_log_is_not_fetched_again_after_later_attempts_replaced_it(ended: Allocation) -> None:
    # All instances of an allocation share one folder.
    for later in range(1, NUMBERS.log_attempts_kept + 1):
        assert list_pending_remote_logs(timezone.now()) == [ended.pk]
        get_attempt_folder(ended, ended.attempt + later).mkdir(parents=True)
    assert list_pending_remote_logs(timezone.now()) == []


def test_chunks_that_the_site_has_do_not_travel(
    ended: Allocation, there: LogProvider, tmp_path: Path
) -> None:
    weights = os.urandom(3 * BUNDLE_CHUNK_BYTES)
    for attempt, note, large_chunks in ((2, b"first", 3), (3, b"second", 0)):
        Allocation.objects.update(attempt=attempt)
        sent = offer(there, tmp_path, pack_files(weights=weights, note=note))
        fetch_if_due(ended.pk)
        assert (sent.count(BUNDLE_CHUNK_BYTES), ended.results_versions.first().attempt) == (
            large_chunks,
            attempt,
        )


def test_versions_that_never_arrive_whole_do_not_pile_up(ended, there, tmp_path, monkeypatch) -> None:
    def break_off(*arguments, **options):
        raise OSError("the connection broke")

    for _ in range(3):
        offer(there, tmp_path, pack_files(weights=os.urandom(BUNDLE_CHUNK_BYTES)))
        with monkeypatch.context() as patch:
            patch.setattr(ResultsStore, "commit_bundle", break_off)
            fetch_if_due(ended.pk)
    assert ResultsStore.for_job(ended).size // BUNDLE_CHUNK_BYTES == 1


def test_results_wait_at_a_lender_of_0_6_until_it_upgrades(ended: Allocation) -> None:
    Peer.objects.update(version="0.6.0")
    assert describe_awaited_results(ended).endswith("whole, until its site is upgraded")
    Peer.objects.update(version="0.7.0")
    fetch_if_due(ended.pk)
    assert read(ended) == b"learned"


@pytest.mark.parametrize("is_foreseen", [True, False])
def test_results_wait_at_the_lender_while_the_own_disk_is_full(ended, monkeypatch, is_foreseen):
    def fail(*arguments, **options):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        if is_foreseen:
            patch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 1 << 60)
        else:
            patch.setattr(ResultsStore, "commit_bundle", fail)
        for _ in range(2):
            fetch_if_due(ended.pk)
    assert (read(ended), ended.events.filter(code="results_await_space").count()) == ("results_awaited", 1)
    assert f"the disk of {local_node().name} is full" in describe_awaited_results(ended)
    fetch_if_due(ended.pk)
    assert read(ended) == b"learned"


def test_late_results_of_an_earlier_attempt_are_not_taken_for_the_newest(ended: Allocation) -> None:
    for attempt in (3, 2):
        ended.attempt = attempt
        store_results(ended, "/work/out", "0=learned")
    assert find_saved_results(ended).attempt == 3


def test_results_that_cannot_be_fetched_are_reported_as_missing(ended, there, tmp_path):
    offer(there, tmp_path, make_archive("1=learned").read())
    fetch_if_due(ended.pk)
    assert read(ended) == "no_results"
    left = load_recorded_results(ended)
    assert "came damaged" in left.left_out[0] and not left.retained_paths


def test_single_files_come_from_the_lender_while_this_site_has_no_space_for_all(ended, there, monkeypatch):
    monkeypatch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 1 << 60)
    fetch_if_due(ended.pk)
    requests = []
    there.answer = lambda envelope: requests.append(envelope.payload()) or {}
    with pytest.raises(Refusal, match="no path to a terminal"):
        AllocationTerminals().open(ended.pk, ExecCommand(files="pack", argv=("/work/out",)))
    assert [(request["Files"], request["Command"]) for request in requests] == [("pack", ["/work/out"])]


def test_one_user_cannot_take_all_download_slots(ended: Allocation, monkeypatch: pytest.MonkeyPatch) -> None:
    fetch_if_due(ended.pk)
    gc.collect()
    monkeypatch.setitem(NUMBERS.__dict__, "downloads_at_once", 2)
    unread = build_results_response(ended, ended.owner, "out", 0)
    assert read(ended) == "too_many_downloads"
    build_results_response(ended, ended.node.identity, "out", 0).close()
    # Nobody closes the response for a client that has left early.
    del unread
    gc.collect()
    assert read(ended) == b"learned"


def test_results_count_as_fetched_only_when_their_owner_has_read_the_whole_archive(here, ended) -> None:
    fetch_if_due(ended.pk)
    build_results_response(ended, ended.owner, "", 0).close()
    body(build_results_response(ended, ended.owner, "", 1 << 30))
    body(build_results_response(ended, here.root, "", 0))
    assert ended.results_versions.get().fetched_at is None
    body(build_results_response(ended, ended.owner, "", 0))
    assert ended.results_versions.get().fetched_at is not None
