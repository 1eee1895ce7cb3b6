"""A guest of either kind gets none of the rights and data that the site's own people have."""

import re
import shutil
from pathlib import Path

import pytest
from django.conf import settings

from capabilities.rules.refusal import Refusal
from deployments.addresses.publishing import predict_web_addresses
from deployments.addresses.rules import WebPort
from deployments.addresses.visits import ensure_web_address
from deployments.backups.selectors import (
    explain_backup_blocker,
    find_unsavable_volumes,
    list_volumes_to_back_up,
)
from deployments.datasets.selectors import list_mountable_datasets
from deployments.datasets.services import require_publishable_volume
from deployments.engine.advance import deployment_advance
from deployments.images.services import find_disk_image
from deployments.models import Allocation, Dataset, VmImage
from deployments.queue.services.fairness import compute_queue_order
from deployments.transfers.services import require_transferable
from dmsweb.backup.rows import collect_uploaded_files, list_results_digests, save_running_jobs
from node.models import Allowance, Node, Volume
from node.profile.rules.preferences import CONTRACTS
from tests.support.bundles import store_bundle
from tests.support.deployments import factories
from tests.support.deployments.guest_jobs import (
    create_guest,
    create_known_site,
    get_job,
    list_decline_reasons,
    make_container_ensemble,
    run_job,
)
from tests.support.guest_accounts import make_guest_account
from tests.support.results import store_results
from workers.executors.base import ExecutorError
from workers.executors.order import ExecutionRequest
from workers.results.limits import ResultsLimit
from workers.runner.request import build_work_order
from workers.uploads.inputs import attach_input_files
from workers.uploads.store import BundleStore

pytestmark = [pytest.mark.django_db, pytest.mark.ci]


@pytest.fixture
def guest(node, guest_kind):
    return create_guest(guest_kind)


def make_job(cores=0.5):
    job = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "x"}, results=["/out"]
    )
    job["resources"]["cpu"]["cores"] = cores
    return factories.make_ensemble({"train": job})


def test_container_gets_tight_rights_unless_everybody_may_have_the_default_ones(node, guest):
    def has_default_rights():
        return build_work_order(get_job(guest, make_container_ensemble()).instances.get()).default_rights

    assert not has_default_rights()
    Allowance.objects.create(node=node, allowance="default_rights")
    assert has_default_rights()


def test_only_allowances_for_everybody_count(node, guest):
    Allowance.objects.create(node=node, allowance="privileged", person=guest)
    Allowance.objects.create(node=node, allowance="public_ports")
    assert build_work_order(get_job(guest, make_container_ensemble()).instances.get()).allowances == {
        "public_ports"
    }


@pytest.mark.parametrize("preference", ["owners", CONTRACTS])
def test_preferences_of_the_machine_decline_the_work(guest, preference):
    values = {"owners": {"allow": [], "deny": [guest.did]}, CONTRACTS: True}
    Node.objects.update(preferences={preference: values[preference]})
    reasons = list_decline_reasons(guest, make_container_ensemble())
    assert [reason["check"] for reason in reasons] == [f"preferences.{preference}"]


def test_datasets_and_disk_images_of_the_site_are_out_of_reach(guest):
    alice, bob = factories.make_owner(), factories.make_owner("bob")
    dataset = Dataset.objects.create(owner=alice, name="scans", for_site=True)
    image = VmImage.objects.create(owner=alice, name="office", bundle="a" * 64)
    assert (list(list_mountable_datasets(bob)), find_disk_image(bob, "office")) == ([dataset], image)
    assert (list(list_mountable_datasets(guest)), find_disk_image(guest, "office")) == ([], None)


def test_web_address_never_gets_a_short_name(guest):
    instance = run_job(guest, make_container_ensemble(metadata={"name": "login"}))
    [predicted] = predict_web_addresses(guest, "login", [WebPort("web", 80)]).values()
    for name in (predicted.name, ensure_web_address(instance, 80).name):
        assert re.fullmatch("[a-z]+-[0-9a-f]{8}", name)


def test_results_leave_a_reserve_on_the_disk(guest):
    assert ResultsLimit.for_job(run_job(guest, make_job())).reserve_bytes > 0


def test_volume_becomes_no_backup_no_dataset_and_no_copy_at_a_partner(node, guest):
    volume = Volume.objects.create(node=node, owner=guest, name="home")
    assert (list_volumes_to_back_up(), find_unsavable_volumes()) == ([], [])
    assert explain_backup_blocker(volume) == "it belongs to a guest"
    with pytest.raises(Refusal, match="it belongs to a guest"):
        require_publishable_volume(volume)
    partner = Node(name="far", site=create_known_site("partner").did)
    with pytest.raises(Refusal, match="belongs to (another site|a guest)"):
        require_transferable(volume, partner)


def test_backup_of_the_site_has_no_results_of_a_guest(guest, tmp_path: Path):
    job, steps = run_job(guest, make_job()), []
    assert not save_running_jobs(tmp_path, steps.append).files and not steps
    digest = store_results(job, "/out", f"0/model.pt={guest.did}").digest
    Allocation.objects.update(status="completed")
    digests = {digest, *list_results_digests(with_downloaded=True)}
    assert not any(digest in name for name in collect_uploaded_files(settings.DMS_HOME.root, digests))


def test_job_of_a_guest_account_says_that_a_restore_has_left_out_its_files(node):
    guest, home = make_guest_account(), settings.DMS_HOME.root
    store = BundleStore.for_owner(home, guest.did)
    digest = store_bundle(store, "print(1)")
    tree = make_container_ensemble()
    tree["allocations"]["web"]["execution"]["files"] = [{"path": "/work", "bundle": digest}]
    instance = get_job(guest, tree).instances.get()
    assert not any(digest in name for name in collect_uploaded_files(home, set()))
    shutil.rmtree(store.root)

    with pytest.raises(ExecutorError, match=r"its files are not available: .*deploy again from the folder"):
        attach_input_files(ExecutionRequest.from_order(build_work_order(instance)), instance)


def test_queued_work_of_a_guest_account_never_holds_up_the_own_people(node):
    def submit(owner, cores, **options):
        deployment = factories.submit_ensemble(node, owner, make_job(cores), **options)
        return deployment.pk, deployment_advance(deployment.pk)

    alice, lena = factories.make_owner(), make_guest_account()
    submit(alice, 1)
    theirs, status = submit(lena, 2, queue=True)
    assert status == "Preparing"
    assert submit(alice, 1)[1] == "Provisioning"
    ours, _ = submit(alice, 2, queue=True)
    assert compute_queue_order(node.pk).keys == (ours, theirs)
