"""A guest gets its last results after the end of the agreement, and the lender's disk is freed when it has them."""

import base64
import shutil
import time
from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_peer_identity
from capabilities.token.rules.tokens import issue_token
from deployments.logs.rules.query import LogQuery
from deployments.models import Allocation, Deployment, Job, ResultsVersion
from deployments.removal.services import delete_ended_deployments, prune_old_deployments
from deployments.results import retention
from deployments.results.checkpoints import require_arrived_results
from deployments.results.rules.descriptions import AttemptResults, Omission
from deployments.results.versions import record_results
from deployments.uploads.site_downloads import BundleDownload
from node.models import Outgoing, Peer
from node.peers.services.peers import upsert_peer
from tests.support.archives import make_archive
from tests.support.deployments import factories
from tests.support.node.fake_site import FakeSite
from tests.support.node.invitations import invoke
from tests.support.node.pools import send_with_token
from tests.support.node.remote_logs import here, row, there
from tests.support.results import build_version, store_results
from tests.support.rows import create_instance_row, make_spec_document
from workers.logs.remote import keep_if_due
from workers.logs.source import AllocationLogs
from workers.results.checkpoints import require_saved_version
from workers.results.remote import fetch_if_due, list_pending_remote_results
from workers.results.retention import (
    free_handed_over_versions,
    list_overdue_instances,
    release_collected_results,
)
from workers.results.store import ResultsStore, is_version_here

__all__ = ["here", "row", "there"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
END = "/dms/node/peers/end"


@pytest.fixture
def guest(here):
    """Another site, whose job has stopped here and has left results."""
    site = FakeSite(name="guest")
    upsert_peer(site.record(), Peer.Via.JOINED)
    tree = factories.make_ensemble({"one": factories.make_allocation()})
    deployment = factories.submit_ensemble(here.node, here.person, tree)
    Deployment.objects.update(
        site=site.did, owner=ensure_peer_identity(site.did), status="Completed", completed_at=timezone.now()
    )
    deployment.refresh_from_db()
    Job.objects.create(deployment=deployment, site=site.did, epoch=1)
    ended = {"status": "stopped", "ended_at": timezone.now(), "attempt": 1, "round": 1, "resume": "on_node"}
    job = create_instance_row(deployment, here.node, "here.one", spec={"results": ["/out"]}, **ended)
    version = store_results(job, "/out", "0=weights")

    def ask(action, sender=site, **payload):
        reference = {"Epoch": 1, "AllocName": "here.one~1"} if action.startswith("allocation") else {}
        path = f"/dms/ensemble/{deployment.pk}/{action}"
        token = issue_token(
            sender.key,
            action="delegate",
            subject=sender.did,
            capabilities=("/dms",),
            expires_ns=time.time_ns() + 10**12,
        )
        response = send_with_token(here, sender, token, path, reference | payload)
        return response.get("type", "").rpartition(":")[2] or response

    return SimpleNamespace(did=site.did, job=job, version=version, ask=ask)


def release_and_free(guest, **payload):
    """Return whether the results are still on the disk."""
    assert guest.ask("results/release", **payload) == {"OK": True}
    free_handed_over_versions()
    return is_version_here(guest.version)


def test_ended_guest_gets_its_log_and_stored_results_and_nothing_else(here, guest):
    invoke(here.root, END, DID=guest.did)
    digest = guest.version.digest
    assert guest.ask("allocation/results/version")["Bundle"] == digest
    assert guest.ask("allocation/results/chunks", Attempt=1, Bundle=digest, Parts=[digest])["Parts"]
    assert guest.ask("allocation/results/chunks", Attempt=1, Bundle="0" * 64, Parts=[digest]) == "peer_ended"
    assert guest.ask("allocation/logs")["EOF"]
    for action in ("state", "allocation/exec", "allocation/results/snapshot"):
        assert guest.ask(action) == "peer_ended"
    assert prune_old_deployments(timezone.now() + timedelta(days=365)) == 0
    assert not release_and_free(guest, Bundles=[digest])


def test_small_results_come_whole_with_their_version(guest, tmp_path):
    chunks = guest.ask("allocation/results/version")["Parts"]
    (store := ResultsStore(tmp_path)).add_all(list(map(base64.b64decode, chunks)))
    assert store.commit_bundle(guest.version.digest, uploads=False).entries


def test_other_sites_neither_read_nor_release_the_results(here, guest):
    stranger, neighbour = FakeSite(name="stranger"), FakeSite(name="neighbour")
    upsert_peer(neighbour.record(), Peer.Via.JOINED)
    assert guest.ask("allocation/results/version", stranger) == "not_authorized"
    assert guest.ask("allocation/results/version", neighbour) == "not_found"
    assert guest.ask("allocation/logs", stranger) == "not_authorized"
    assert guest.ask("allocation/logs", neighbour) == "not_found"
    assert release_and_free(guest, sender=neighbour, Deleted=True, Bundles=[guest.version.digest])
    assert ResultsVersion.objects.get().fetched_at is None


def test_lender_keeps_delivered_results_until_their_job_is_deleted(guest):
    assert release_and_free(guest, Bundles=[guest.version.digest])
    assert not release_and_free(guest, Deleted=True)


def test_lender_frees_the_results_of_a_finished_job_and_can_still_continue(guest):
    Allocation.objects.update(status="completed")
    assert release_and_free(guest)
    assert not release_and_free(guest, Bundles=[guest.version.digest])
    assert require_saved_version(guest.job).digest == guest.version.digest


def test_worker_node_frees_results_only_after_the_host_has_them(guest, monkeypatch):
    Allocation.objects.update(status="completed")
    monkeypatch.setattr(retention, "is_on_worker_node", lambda: True)
    for is_collected in (False, True):
        ResultsVersion.objects.update(is_collected=is_collected)
        free_handed_over_versions()
        assert is_version_here(guest.version) != is_collected


@pytest.fixture
def releases(row, there, tmp_path):
    """The allocation has failed on the other site, which has its results. The list gets that site's releases."""
    shutil.rmtree(ResultsStore.for_job(row).root, ignore_errors=True)
    store, received = ResultsStore(tmp_path / "there"), []
    digest, _ = build_version(store, ["out"], make_archive("0=learned").read())

    def answer(envelope):
        if envelope.behavior.endswith("/version"):
            return {"Bundle": digest, "Places": ["/work/out"]}
        if envelope.behavior.endswith("/release"):
            received.append(envelope.payload()["Bundles"])
            return {"OK": True}
        return {
            "Parts": [base64.b64encode(store.read(name)).decode() for name in envelope.payload()["Parts"]]
        }

    there.answer = answer
    Allocation.objects.update(
        spec=make_spec_document(results=["out"]), status="failed", ended_at=timezone.now()
    )
    Deployment.objects.update(status="Failed", completed_at=timezone.now())
    return received


def test_results_are_released_once_and_only_after_they_have_arrived(row, releases):
    release_collected_results(row.pk)
    assert releases == []
    fetch_if_due(row.pk)
    assert list_overdue_instances(timezone.now()) == [row.pk]
    for _ in range(2):
        release_collected_results(row.pk)
    assert releases == [[ResultsVersion.objects.get().digest]]
    assert list_overdue_instances(timezone.now()) == []


def test_lender_gets_released_results_back_for_a_further_attempt(row, there, releases):
    fetch_if_due(row.pk)
    Allocation.objects.update(status="pending")
    download = BundleDownload(row.deployment_id, 3, ResultsVersion.objects.get().digest)
    assert download.require_source(ensure_peer_identity(there.did))[0].has_bundle(download.digest)


def test_site_keeps_asking_for_late_results_and_keeps_their_deployment(row, releases):
    now = timezone.now()
    Allocation.objects.update(ended_at=now - timedelta(seconds=NUMBERS.results_late_s + 1))
    assert (list_pending_remote_results(now), list_overdue_instances(now)) == ([], [row.pk])
    assert prune_old_deployments(now + timedelta(days=365)) == 0
    fetch_if_due(row.pk)
    assert is_version_here(ResultsVersion.objects.get())


def test_job_stays_while_its_lender_holds_the_rest_of_its_results(row, releases):
    later = timezone.now() + timedelta(days=365)
    record_results(row, AttemptResults(omissions=(Omission.for_retained_path("/work/out"),)), "")
    assert prune_old_deployments(later) == 0
    record_results(row, AttemptResults(), "")
    assert prune_old_deployments(later) == 1


def test_job_starts_empty_only_after_its_results_have_arrived(row, releases):
    Allocation.objects.update(type="task", resume="on_node", started_at=timezone.now())
    for last_error_at, code in ((timezone.now(), "results_awaited"), (None, "waking")):
        Peer.objects.update(last_error_at=last_error_at)
        with pytest.raises(Refusal) as refused:
            require_arrived_results(Allocation.objects.all(), resume=False)
        assert refused.value.code == code
    require_arrived_results(Allocation.objects.all())
    fetch_if_due(row.pk)
    require_arrived_results(Allocation.objects.all(), resume=False)


def test_guest_that_ends_the_agreement_itself_still_fetches_its_results(here, row, there, releases):
    invoke(here.root, END, DID=there.did)
    fetch_if_due(row.pk)
    release_collected_results(row.pk)
    assert is_version_here(ResultsVersion.objects.get()) and len(releases) == 1


def test_guest_that_ends_the_agreement_itself_still_fetches_its_log(here, row, there):
    invoke(here.root, END, DID=there.did)
    Allocation.objects.update(status="stopped", ended_at=timezone.now())
    keep_if_due(row.pk)
    there.refusal = Refusal("not_found", "no job", status=404)
    assert b"".join(AllocationLogs().read(row.pk, LogQuery(tail=1))) == b"line 9\n"


def test_deletion_is_announced_to_the_lender(row, releases):
    delete_ended_deployments([row.deployment_id], actor="")
    message = Outgoing.objects.get(behavior=f"/dms/ensemble/{row.deployment_id}/results/release")
    assert message.payload["Deleted"] is True
