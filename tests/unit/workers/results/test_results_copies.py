"""Rounds of copying over a real WebSocket. This process plays both sites, and a folder plays the job's container."""

import io
import json
import os
import shutil
import socket
import tarfile
import threading
import time
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
import uvicorn
from asgiref.sync import async_to_sync
from channels.routing import URLRouter
from django.conf import settings
from django.core.cache import cache
from django.db import connection
from django.test import Client
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.services import ensure_peer_identity
from deployments.formats.bundle import Bundle, decode_chunk_frames
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, FILE, FOLDER, LINK, ROOT, BundleEntry
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.models import Allocation, Deployment, Job, LendingPause, Part, Quota, ResultsVersion
from deployments.remote.services.grants import grant_ensemble_access
from deployments.results import copies as copy_services
from deployments.results.job_results import JobResults
from deployments.results.listing import PathInfo
from deployments.results.retention import prune_results_copies
from deployments.results.rules.descriptions import AttemptResults
from deployments.results.statements import ResultsCopyFailed
from deployments.results.summary import ResultsSummary, summarize_results
from deployments.results.versions import record_results
from deployments.uploads.messages import SnapshotResponse
from deployments.uploads.services import get_upload_store, list_file_digests_in_use
from deployments.volumes.disk_limits import DiskLimit
from deployments.volumes.selectors import list_allocations_with_uploads
from deployments.worker_interfaces import ExecCommand
from dmsweb.backup.rows import list_results_digests, mark_rows_without_files
from dmsweb.sockets.urls import peer_site_urlpatterns
from node.actors.dispatch import get_behavior, run_and_audit_handler
from node.actors.registry import Call
from node.models import Peer
from node.peers.services.peers import upsert_peer
from tests.support.archives import make_archive
from tests.support.deployments import factories
from tests.support.node.remote_logs import here, row, there
from tests.support.results import store_results
from tests.support.rows import make_spec_document
from tests.support.services import wait_for
from workers.browse.local_process import FileProcess, build_program_argument
from workers.exec.terminals import AllocationTerminals
from workers.executors.base import ExecutionState
from workers.results import remote_copies, snapshot_folders, snapshots
from workers.results import store as results_store
from workers.results.browsing import find_offline_results
from workers.streams import site_download
from workers.uploads.removal import remove_folder
from workers.uploads.store import BundleStore
from workers.volumes.bundle_builder import BundleBuilder, store_folder_bundle

__all__ = ["here", "row", "there"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
WEIGHTS = os.urandom(4 * BUNDLE_CHUNK_BYTES)


class FolderExecutor:
    """Runs the real program for files on a folder."""

    def __init__(self, root: Path) -> None:
        self.root, self.state = root, ExecutionState.RUNNING

    def open_terminal(self, execution_id, command):
        return FileProcess(build_program_argument(command, root=str(self.root), workdir="/work"))

    def inspect(self, execution_id):
        return self


@pytest.fixture
def job(here, there, row, tmp_path, monkeypatch):
    """A job with the results `out` on a machine of the other site."""
    (out := tmp_path / "container" / "work" / "out").mkdir(parents=True)
    (out / "weights").write_bytes(WEIGHTS)
    executor, sent = FolderExecutor(tmp_path / "container"), []
    Allocation.objects.update(executor="docker", spec=make_spec_document(results=["out"]))
    row.refresh_from_db()
    Job.objects.create(deployment=row.deployment, site=there.did, epoch=3)
    grant_ensemble_access(there.did, row.deployment_id)
    call = Call(ensure_peer_identity(there.did), here.node, timezone.now(), source="peer")
    read_chunks = snapshots.read_bundle_chunks

    def answer(envelope):
        with closing(connection):
            return run_and_audit_handler(get_behavior(envelope.behavior), call, envelope.payload()).wire()

    def count_chunks(*arguments):
        for data in read_chunks(*arguments):
            sent.append(len(data))
            yield data

    there.answer = answer
    monkeypatch.setattr(snapshots, "read_bundle_chunks", count_chunks)
    monkeypatch.setattr(snapshots, "require_local_execution", lambda allocation: (executor, "x-1"))
    monkeypatch.setattr(
        snapshots, "enqueue_now", lambda task, key, queue: snapshots.take_requested_snapshot(key)
    )
    # The node's row describes another site's machine, so it has no ledger here.
    monkeypatch.setattr(snapshots, "measure_snapshot_space", lambda allocation: DiskLimit(1 << 30, "", ""))
    monkeypatch.setattr(snapshots.ResultsLimit, "for_job", lambda allocation: snapshots.ResultsLimit(1 << 30))
    monkeypatch.setattr(remote_copies, "POLL_S", 0)
    cache.clear()
    # The tests of a process share one home, and some here measure the whole store.
    shutil.rmtree(get_upload_store(row.owner).root, ignore_errors=True)
    store = get_upload_store(row.owner)
    server = uvicorn.Server(uvicorn.Config(URLRouter(peer_site_urlpatterns), lifespan="off", log_config=None))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        upsert_peer(
            there.record(addresses=[f"http://127.0.0.1:{listener.getsockname()[1]}"]), Peer.Via.JOINED
        )
        Peer.objects.update(version="0.7.0")
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        yield SimpleNamespace(row=row, out=out, executor=executor, sent=sent, store=store)
        wait_for(lambda: server.started, what="the server")
        server.should_exit = True
        thread.join()
    remove_folder(store.root)


def run_round(job) -> None:
    """Run the next round without waiting until it is due."""
    job.row.refresh_from_db()
    job.sent.clear()
    remote_copies.ResultsCopier(job.row, remote_copies.load_round(job.row)).run()


def read_copies(job, name: str = "weights") -> list[bytes | None]:
    return [job.store.file(copy.digest, f"0/{name}", 1 << 30) for copy in ResultsVersion.objects.all()]


def list_reports(job) -> list[str]:
    return [event.statement.refusal for event in job.row.events.filter(code=ResultsCopyFailed.code)]


def test_only_changed_chunks_are_sent_and_two_copies_are_kept(job):
    versions = [WEIGHTS[:-1] + bytes([WEIGHTS[-1] ^ number]) for number in range(4)]
    for weights in versions:
        (job.out / "weights").write_bytes(weights)
        run_round(job)
    assert job.sent.count(BUNDLE_CHUNK_BYTES) == 1
    assert read_copies(job) == [versions[3], versions[2]]
    assert job.store.size // BUNDLE_CHUNK_BYTES == 5
    assert len(job.store.list_bundle_digests()) == 2
    (folder,) = job.store.root.glob("snapshots/*")
    assert BundleStore(folder).size // BUNDLE_CHUNK_BYTES == 4


def call_checkpoint_resource(job, **query):
    """Ask for the checkpoint of a round, or else for chunks, as the job's owner."""
    client, resource = Client(), f"/api/v1/allocations/{job.row.pk}/results/checkpoint/"
    client.force_login(job.row.owner.user)
    if "round" in query:
        return client.post(resource, query, content_type="application/json")
    return client.get(f"{resource}chunks/", query)


@async_to_sync
async def read_single_chunk(response) -> bytes:
    (chunk,) = decode_chunk_frames(b"".join([piece async for piece in response]))
    return chunk


def test_owner_gets_a_snapshot_of_a_job_on_the_host_and_only_its_chunks(job, here):
    Allocation.objects.update(node=here.node)
    assert call_checkpoint_resource(job, round="a1").json()["is_awaited"]
    offer = call_checkpoint_resource(job, round="a1").json()
    version = offer["version"]

    def read(chunk):
        return read_single_chunk(call_checkpoint_resource(job, version=version, chunks=chunk))

    entries = Bundle.parse(read(version)).read_entries(read, most=10, most_bytes=1 << 30)
    weights = next(entry for entry in entries if entry.path == b"0/weights")
    assert (b"".join(map(read, weights.chunks)), offer["age_s"]) == (WEIGHTS, 0)
    other_chunk = job.store.add(b"of another upload")
    assert call_checkpoint_resource(job, version=version, chunks=other_chunk).status_code == 404


def test_owner_gets_the_sites_copy_of_a_job_on_another_machine(job):
    assert call_checkpoint_resource(job, round="a1").json()["version"] is None
    run_round(job)
    offer = call_checkpoint_resource(job, round="a2").json()
    assert (offer["version"], offer["age_s"] > 0) == (ResultsVersion.objects.get().digest, True)


def test_owner_gets_the_newest_whole_results_of_an_interrupted_job(job, here):
    Allocation.objects.update(node=here.node, status="pending")
    job.row.refresh_from_db()
    whole = store_results(job.row, "/work/out", "0/weights=first")
    job.row.attempt += 1
    store_results(job.row, "/work/out", "0/weights=half", left_out=["the disk was full"])
    assert call_checkpoint_resource(job, round="a1").json()["version"] == whole.digest


def test_unchanged_results_renew_the_newest_copy(job):
    run_round(job)
    first = ResultsVersion.objects.get()
    run_round(job)
    assert (job.sent, first.attempt, first.places) == ([], 1, ["/work/out"])
    assert ResultsVersion.objects.get().taken_at > first.taken_at


def test_checkpoint_given_to_a_successor_outlives_its_copy_row(job):
    for number in range(3):
        (job.out / "weights").write_bytes(b"%d" % number)
        run_round(job)
        Allocation.objects.filter(checkpoint=None).update(checkpoint=ResultsVersion.objects.first().digest)
    assert job.store.file(Allocation.objects.get().checkpoint, "0/weights", 1) == b"0"


@pytest.mark.parametrize(("busy_s", "pause_s"), [(0, 600), (1_000, 3_000)])
def test_copy_rounds_leave_the_link_idle_three_quarters_of_the_time(job, busy_s, pause_s):
    remote_copies.ResultsCopier(job.row, remote_copies.CopyRound(busy_s=busy_s)).run()
    assert remote_copies.load_round(job.row).due_at - time.time() == pytest.approx(pause_s, rel=0.1)


@pytest.mark.parametrize("path", [site_download.PATH, "/ws/not-passed/"])
def test_copy_waits_for_the_rate_limit_in_a_stream_and_in_messages(job, monkeypatch, path):
    charged = []
    monkeypatch.setattr(site_download, "PATH", path)
    monkeypatch.setattr(GuestRateLimit, "reserve", lambda self, size, **_: charged.append(size) or 0)
    run_round(job)
    assert read_copies(job) == [WEIGHTS]
    assert sum(charged) >= len(WEIGHTS)


def test_interrupted_round_continues_with_the_same_snapshot(job, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(remote_copies, "FETCH_MAX_S", -1)
        run_round(job)
    assert read_copies(job) == []
    assert remote_copies.load_round(job.row).is_due()
    (job.out / "weights").write_bytes(b"newer")
    run_round(job)
    assert read_copies(job) == [WEIGHTS]


@pytest.mark.parametrize(
    "change", [{"status": "pending"}, {"desired": "retire"}, {"desired_attempt": 2}, {"current": False}]
)
def test_attempt_that_ends_during_the_round_leaves_no_copy(job, monkeypatch, change):
    monkeypatch.setattr(results_store, "flush_folder", lambda *paths: Allocation.objects.update(**change))
    run_round(job)
    assert (bool(job.sent), read_copies(job)) == (True, [])


def test_container_that_dies_during_the_scan_leaves_no_snapshot(job):
    job.executor.state = ExecutionState.GONE
    run_round(job)
    assert (job.sent, read_copies(job), list_reports(job)) == ([], [], [])


@pytest.mark.parametrize(("attempt", "copies"), [(1, [None]), (2, [])])
def test_resumed_attempt_offers_no_first_snapshot_without_the_file_that_it_saves(
    job, monkeypatch, attempt, copies
):
    Allocation.objects.update(attempt=attempt)
    monkeypatch.setitem(NUMBERS.__dict__, "results_settle_s", 3_600)  # longer than a scan waits
    with (job.out / "weights").open("ab"):
        run_round(job)
    assert read_copies(job) == copies
    run_round(job)
    assert read_copies(job)[0] == WEIGHTS


def test_copies_pause_while_the_lender_has_taken_the_machine_back(job, there):
    Allocation.objects.update(owner=ensure_peer_identity(there.did))
    LendingPause.objects.create(gpu="GPU-1", evicts=True)
    run_round(job)
    assert not ResultsVersion.objects.exists()
    assert remote_copies.load_round(job.row).due_at - time.time() <= 60
    LendingPause.objects.update(gpu="", evicts=False)
    run_round(job)
    assert ResultsVersion.objects.exists()


def test_copy_that_does_not_fit_is_reported_once_until_one_fits(job):
    for reports in (1, 2):
        Quota.objects.create(identity=job.row.owner, disk_bytes=1)
        run_round(job)
        run_round(job)
        assert list_reports(job) == ["the owner's quota leaves space for 0 B"] * reports
        Quota.objects.all().delete()
        run_round(job)
        assert ResultsVersion.objects.count() == reports
        (job.out / "weights").write_bytes(b"newer")


def test_snapshot_that_does_not_fit_is_reported_on_the_site_of_the_job(job, monkeypatch):
    monkeypatch.setattr(snapshots.ResultsLimit, "for_job", lambda job: snapshots.ResultsLimit(1))
    run_round(job)
    assert list_reports(job) == [
        f"on {job.row.node.name}, with 'weights', they are larger than the disk that the job may use"
    ]


@pytest.mark.parametrize(
    "trick", ["other entry", "link at the top", "other paths", "relative place", "no places"]
)
def test_snapshot_of_a_hostile_lender_does_not_become_a_copy(job, tmp_path, monkeypatch, trick):
    builder = BundleBuilder(store := BundleStore(tmp_path / "hostile"))
    paths = json.dumps(["/etc" if trick == "other paths" else "out"])
    builder.add([make_archive(f"paths.json={paths}").read()])
    if trick == "link at the top":
        builder.add_entry(BundleEntry(b"0", LINK, to=b"paths.json"))
    builder.add([make_archive("1=content" if trick == "other entry" else "0=content").read()])
    places = {"relative place": ["../out"], "no places": []}.get(trick, ["/work/out"])
    response = SnapshotResponse.model_construct(bundle=builder.finish().digest, places=places)
    monkeypatch.setattr(snapshots.SiteSnapshots, "request", lambda *_: response)
    monkeypatch.setattr(snapshots, "get_snapshot_folder", lambda allocation: store.root)
    run_round(job)
    assert not ResultsVersion.objects.exists()
    assert not remote_copies.load_round(job.row).is_due()


def test_lender_cannot_send_more_than_it_has_announced(job, tmp_path, monkeypatch):
    store = BundleStore(tmp_path / "hostile")
    entries = [BundleEntry(b".", "folder", 0o755)]
    entries += [
        BundleEntry(b"%02d" % number, FILE, 0o644, 1, (store.add(os.urandom(BUNDLE_CHUNK_BYTES)),))
        for number in range(20)
    ]
    response = SnapshotResponse(bundle=store_folder_bundle(store, entries).digest, places=["/work/out"])
    monkeypatch.setattr(snapshots.SiteSnapshots, "request", lambda *_: response)
    monkeypatch.setattr(
        snapshots.SiteSnapshots, "read_chunks", lambda self, row, digest, chunks: map(store.read, chunks)
    )
    run_round(job)
    assert not ResultsVersion.objects.exists()
    assert job.store.size < 3 * BUNDLE_CHUNK_BYTES


def test_snapshots_are_deleted_with_their_attempt(job):
    run_round(job)
    snapshot_folders.remove_ended_snapshots(job.row.node)
    assert len(list(job.store.root.glob("snapshots/*"))) == 1
    Allocation.objects.update(attempt=2)
    snapshot_folders.remove_ended_snapshots(job.row.node)
    assert list(job.store.root.glob("snapshots/*")) == []


def test_job_with_a_copy_uses_the_volume_that_holds_it(job):
    assert list_allocations_with_uploads(job.row.owner_id) == []
    run_round(job)
    assert list_allocations_with_uploads(job.row.owner_id) == [job.row.pk]


def test_final_results_of_a_finished_job_replace_its_copies(job):
    run_round(job)
    Allocation.objects.update(status="completed")
    record_results(job.row, AttemptResults(1, ("/work/out",)), "0" * 64)
    remote_copies.delete_superseded_copies(job.row.pk)
    assert ResultsVersion.objects.count() == 2
    store_results(job.row, "/work/out", "0/weights=final")
    remote_copies.delete_superseded_copies(job.row.pk)
    assert ResultsVersion.objects.get().is_final


def test_backup_takes_a_copy_and_a_restore_without_its_files_forgets_it(job, tmp_path):
    run_round(job)
    home = settings.DMS_HOME.root
    assert list_results_digests(with_downloaded=False) == {ResultsVersion.objects.get().digest}
    for restored_home, is_kept in ((home, True), (tmp_path / "restored", False)):
        mark_rows_without_files([restored_home], logs=True)
        assert ResultsVersion.objects.exists() == is_kept


def test_last_copy_of_an_ended_job_expires_only_after_its_download(job):
    run_round(job)
    later = timezone.now() + timedelta(seconds=NUMBERS.log_kept_s + 1)
    for status, fetched_at, is_kept in (
        ("Running", job.row.created_at, True),
        ("Failed", None, True),
        ("Failed", job.row.created_at, False),
    ):
        Deployment.objects.update(status=status)
        ResultsVersion.objects.update(fetched_at=fetched_at)
        prune_results_copies(later)
        job.store.discard_transient_bundles(list_file_digests_in_use(), time.time() + 1)
        assert (ResultsVersion.objects.exists(), job.store.size > 0) == (is_kept, is_kept)


def test_only_jobs_on_online_machines_of_current_releases_are_copied(job, here):
    tree = factories.make_ensemble(
        {
            "one": factories.make_allocation(
                "task", results=["out"], executor="docker", execution={"type": "docker", "image": "x"}
            )
        }
    )
    Allocation.objects.update(version=factories.submit_ensemble(here.node, here.person, tree).version)
    assert remote_copies.list_due_copies() == [job.row.pk]
    for model, change, undo in (
        (Part, {"left_at": timezone.now()}, {"left_at": None}),
        (Allocation, {"node": here.node}, {"node": job.row.node}),
    ):
        model.objects.update(**change)
        assert remote_copies.list_due_copies() == []
        model.objects.update(**undo)
    run_round(job)
    assert remote_copies.list_due_copies() == []


def read_files(job, action: str, *arguments: str) -> tuple[dict, bytes]:
    with closing(
        AllocationTerminals().open(job.row.pk, ExecCommand(files=action, argv=arguments))
    ) as terminal:
        header, _, content = b"".join(data for _, data in iter(terminal.read, None)).partition(b"\n")
    return json.loads(header), content


def test_files_come_from_the_copy_only_while_the_machine_is_off(job):
    run_round(job)
    assert find_offline_results(job.row) is None
    Part.objects.update(left_at=timezone.now())
    ResultsVersion.objects.update(taken_at=timezone.now() - timedelta(hours=3))

    facts, _ = read_files(job, "look", "/", "0", "10")
    assert [entry["name"] for entry in facts["entries"]] == ["work"]
    assert facts["notice"].endswith("3 h ago")
    start = BUNDLE_CHUNK_BYTES + 5
    assert read_files(job, "read", "/work/out/weights", str(start), "600000")[1] == WEIGHTS[start:][:600_000]
    with tarfile.open(fileobj=io.BytesIO(read_files(job, "pack", "/work/out")[1])) as archive:
        assert archive.getnames() == ["out", "out/weights"]
        assert archive.extractfile("out/weights").read() == WEIGHTS
    assert "3 h ago" in read_files(job, "pack", "/etc")[0]["error"]["detail"]


def summarize(job) -> ResultsSummary:
    job.row.refresh_from_db()
    return summarize_results(JobResults(job.row, job.row.owner, source="rest"))


@pytest.mark.parametrize(
    ("model", "change"),
    [
        (Part, {"left_at": timezone.now()}),
        (Allocation, {"status": "pending", "attempt": 2}),
        (Allocation, {"status": "failed", "reason": "evicted", "ended_at": timezone.now()}),
    ],
    ids=["offline", "restarting", "evicted"],
)
def test_newest_results_are_listed_from_the_copy_while_the_job_cannot_be_read(job, model, change):
    run_round(job)
    model.objects.update(**change)
    summary = summarize(job)
    assert [(file.name, file.size_bytes) for file in summary.files] == [("out/weights", len(WEIGHTS))]
    assert (summary.is_from_copy, summary.copy.taken_at) == (True, ResultsVersion.objects.get().taken_at)


@pytest.mark.parametrize(("has_upload", "expected"), [(True, ["new"]), (False, ["new", "train.py"])])
def test_lender_lists_the_results_of_a_running_guest(job, monkeypatch, has_upload, expected):
    Deployment.objects.update(person="0123456789abcdef")
    job.row.refresh_from_db()
    store = BundleStore.for_owner(settings.DMS_HOME.root, job.row.storage_owner_key)
    entries = [
        BundleEntry(ROOT, FOLDER, 0o755),
        BundleEntry(b"train.py", FILE, 0o644, size=1, chunks=(store.add(b"x"),)),
    ]
    digest = store_folder_bundle(store, entries).digest if has_upload else "0" * 64
    execution = {"type": "docker", "params": {"image": "x", "files": [{"path": "/work", "bundle": digest}]}}
    spec = make_spec_document(results=["/work"], keep_changes="/work", execution=execution)
    Allocation.objects.update(spec=spec, started_at=timezone.now())
    files = [PathInfo(name=name, type="file", size=1) for name in ("new", "train.py")]
    monkeypatch.setattr(JobResults, "inspect_path", lambda self, path: PathInfo(type="folder", entries=files))

    summary = summarize(job)
    assert (summary.problem, [file.name for file in summary.files]) == ("", expected)


def test_final_results_are_listed_as_soon_as_they_have_arrived(job):
    Allocation.objects.update(status="completed", ended_at=timezone.now())
    assert summarize(job).files == ()
    store_results(job.row, "/work/out", "0/weights=final")
    summary = summarize(job)
    assert ([file.name for file in summary.files], summary.copy) == (["out/weights"], None)


def test_summary_says_why_there_is_no_copy_and_does_not_ask_an_offline_machine(job, here):
    task = factories.make_allocation(
        results=["out"], executor="docker", execution={"type": "docker", "image": "x"}
    )
    deployment = factories.submit_ensemble(here.node, here.person, factories.make_ensemble({"one": task}))
    Allocation.objects.update(version=deployment.version)
    Part.objects.update(left_at=timezone.now())
    summary = summarize(job)
    assert (summary.files, summary.copy.taken_at) == ((), None)
    assert "offline" in summary.problem
    assert "about every 10 min" in summary.copy.reason
    copy_services.report_copy_failure(job.row, "the disk is too full")
    assert summarize(job).copy.reason == "The last copy failed: the disk is too full."


@pytest.mark.parametrize(("copied_attempt", "expected"), [(1, b"ended"), (2, WEIGHTS)], ids=["ended", "copy"])
def test_newer_of_the_copy_and_the_results_of_an_ended_attempt_is_served(job, copied_attempt, expected):
    Allocation.objects.update(attempt=copied_attempt)
    run_round(job)
    job.row.attempt = 1
    store_results(job.row, "/work/out", "0/weights=ended")
    Allocation.objects.update(attempt=2)
    Part.objects.update(lost_at=timezone.now())
    facts, content = read_files(job, "read", "/work/out/weights", "0", "0")
    assert (content == expected, "is unreachable" in facts["notice"]) == (True, True)
