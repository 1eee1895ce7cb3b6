"""Results on their way from another site: at every moment a reader gets all of them or is told to wait."""

from __future__ import annotations

import base64
import gc
import io
import tarfile
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.db import connection
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.allocation.services.checkpoints import find_saved_results
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.spec.formats.results import AttemptResults
from deployments.storage.files.services import load_recorded_results, record_results
from deployments.storage.files.views import build_results_response
from node.actors.rules.envelope import Envelope
from tests.support.archives import make_archive
from tests.support.node.remote_logs import LogProvider, here, row, there
from tests.support.rows import make_spec_document
from workers.remote.logs import list_pending_remote_logs
from workers.remote.results import fetch_if_due, list_pending_remote_results
from workers.streams.log import retention, storage
from workers.streams.log.storage import RESULTS, get_attempt_folder

__all__ = ["here", "row", "there"]
pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def archive_with(content: bytes) -> bytes:
    made = io.BytesIO()
    with tarfile.open(fileobj=made, mode="w") as tar:
        entry = tarfile.TarInfo("work/out")
        entry.size = len(content)
        tar.addfile(entry, io.BytesIO(content))
    return made.getvalue()


@pytest.fixture
def ended(row: Allocation, there: LogProvider) -> Allocation:
    """The second attempt of an allocation has ended on the other site, and has left the file `out`."""
    offer(there, archive_with(b"learned"))
    row.spec, row.status, row.attempt, row.ended_at = (
        make_spec_document(results=["out"]),
        "failed",
        2,
        timezone.now(),
    )
    row.save()
    return row


def offer(there: LogProvider, archive: bytes) -> None:
    def answer(envelope: Envelope) -> dict[str, Any]:
        asked: Any = envelope.payload()
        data = base64.b64encode(archive[asked["Offset"] :][: asked["Bytes"]]).decode()
        return {"Version": "1", "Bytes": len(archive), "Data": data, "Places": ["/work/out"]}

    there.answer = answer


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
    assert seen == {"results_awaited"}
    assert read(ended) == b"learned"


def test_results_that_arrive_during_a_request_are_found(ended: Allocation) -> None:
    with before_each_query(lambda: fetch_if_due(ended.pk)):
        assert read(ended) == b"learned"


def test_results_of_an_earlier_attempt_are_not_served_for_a_later_one(ended: Allocation) -> None:
    get_attempt_folder(ended, 1).mkdir(parents=True)
    (get_attempt_folder(ended, 1) / RESULTS).write_bytes(archive_with(b"outdated"))
    assert read(ended) == "results_awaited"
    fetch_if_due(ended.pk)
    assert read(ended) == b"learned"


def test_results_are_fetched_after_a_long_outage_but_not_after_their_retention(
    ended: Allocation, monkeypatch: pytest.MonkeyPatch
) -> None:
    Allocation.objects.update(ended_at=timezone.now() - timedelta(days=3))
    assert list_pending_remote_results(timezone.now()) == [ended.pk]
    fetch_if_due(ended.pk)
    assert read(ended) == b"learned"
    Deployment.objects.update(status=states.COMPLETED)
    monkeypatch.setitem(NUMBERS.__dict__, "results_kept_max_bytes", 1)
    monkeypatch.setattr(retention, "get_logs_root", storage.get_logs_root)
    retention.enforce_log_retention(timezone.now())
    assert read(ended) == "no_results" and list_pending_remote_results(timezone.now()) == []


def test_results_and_log_are_not_fetched_again_after_later_attempts_replaced_them(ended: Allocation) -> None:
    def list_pending() -> list[str]:
        return list_pending_remote_results(timezone.now()) + list_pending_remote_logs(timezone.now())

    # All instances of an allocation share one folder.
    for later in range(1, NUMBERS.log_attempts_kept + 1):
        assert list_pending() == [ended.pk, ended.pk]
        get_attempt_folder(ended, ended.attempt + later).mkdir(parents=True)
    assert list_pending() == []


def test_late_results_of_an_earlier_attempt_are_not_taken_for_the_newest(ended: Allocation) -> None:
    for attempt in (3, 2):
        ended.attempt = attempt
        record_results(ended, AttemptResults(7, ("/work/out",)))
    assert find_saved_results(ended).attempt == 3


def test_harmful_entries_of_another_site_are_not_stored(ended: Allocation, there: LogProvider) -> None:
    offer(
        there,
        make_archive("work/out=learned", "../up", "/etc/passwd", "work/null:c", "way>/etc", "way/x").read(),
    )
    fetch_if_due(ended.pk)
    with tarfile.open(get_attempt_folder(ended, 2) / RESULTS) as tar:
        assert [(one.name, one.mode) for one in tar] == [("work/out", 0o755), ("way", 0o755)]


def test_an_archive_of_release_0_2_is_served_without_harmful_entries(ended: Allocation) -> None:
    get_attempt_folder(ended, 2).mkdir(parents=True)
    (get_attempt_folder(ended, 2) / RESULTS).write_bytes(
        make_archive("../up", "null:c", "work/out=learned").read()
    )
    whole, rest = (body(build_results_response(ended, ended.owner, "", offset)) for offset in (0, 600))
    with tarfile.open(fileobj=io.BytesIO(whole)) as tar:
        assert tar.getnames() == ["work/out"]
    assert rest == whole[600:]


@pytest.mark.parametrize(
    ("most", "cut", "why"), [(1 << 30, 700, "came damaged"), (1, None, "this site takes 1")]
)
def test_results_that_cannot_be_fetched_are_reported_as_missing(
    ended: Allocation,
    there: LogProvider,
    monkeypatch: pytest.MonkeyPatch,
    most: int,
    cut: int | None,
    why: str,
) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "results_max_bytes", most)
    offer(there, archive_with(bytes(600_000))[:cut])
    fetch_if_due(ended.pk)
    assert read(ended) == "no_results"
    left = load_recorded_results(ended)
    assert why in left.left_out[0] and left.retained_paths == ([] if cut else ["/work/out"])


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
