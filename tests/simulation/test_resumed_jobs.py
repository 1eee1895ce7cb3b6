"""A job that starts again gets its results back, or says why it cannot. None are dropped without being asked."""

import importlib
import shutil
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Deployment, ResultsVersion
from deployments.uploads.services import get_upload_store
from dmsweb.accounts.models import User
from tests.support.archives import make_archive
from tests.support.results import read_files
from tests.support.resumed_jobs import limit_results
from tests.support.simulation.ensembles import make_job
from tests.support.simulation.site import ADMIN
from workers.logs.storage import RESULTS_ARCHIVE, get_attempt_folder
from workers.results.remote import AllocationResults
from workers.results.store import ResultsStore, open_version
from workers.uploads import inputs
from workers.uploads.fetcher import BundleFetcher

ENDED = ("Failed", "Completed")


def train(container):
    """Print the epochs that it finds, add one, and crash."""
    epochs = container.read_file("/out/epochs")
    container.print(f"found {len(epochs)}")
    container.write_file("/out/epochs", f"{epochs}x")
    return 1


def train_large_model(container):
    container.write_file("/out/large", bytes(2_000_000))
    return train(container)


def make_training(image="trainer", results=("/out",)):
    return make_job(image=image, results=list(results))


def wait_for_attempt(job):
    """Return the instance once the requested attempt has ended."""
    job.site.world.run_until(lambda: job.status not in ENDED)
    job.wait_for(*ENDED)
    return job.instances[-1]


def read_last_output(job):
    return b"".join(text for _, _, text in job.containers[-1].log).decode().strip()


def fill_disk(patch):
    patch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 1 << 60)


@pytest.fixture
def home(world):
    world.programs.update(trainer=train, large=train_large_model)
    return world.add_site("home")


@pytest.fixture
def job(home):
    """A job that has crashed after one epoch."""
    wait_for_attempt(job := home.deploy(make_training()))
    return job


def upload_checkpoint(job, site):
    """Give another site the results of a job, as its owner's laptop does. Return their digest."""
    with job.site:
        version = ResultsVersion.objects.get()
        files = ResultsStore.for_job(version.allocation).list_bundle_files(version.digest)
        chunks = [file.read_bytes() for file in files[:-1]]
    with site:
        get_upload_store(User.objects.get(username=ADMIN).identity).add_all(chunks)
    site.invoke("/dms/node/deployment/files/complete", Bundle=version.digest)
    return version.digest


def test_new_job_continues_with_an_uploaded_checkpoint_until_it_starts_over(world, home):
    wait_for_attempt(first := home.deploy(make_training("large")))
    other = world.add_site("other")
    job = other.deploy(make_training(), Checkpoints={"main": upload_checkpoint(first, other)})
    instance = wait_for_attempt(job)

    assert read_last_output(job) == "found 1"
    with other:
        files = read_files(open_version(instance.results_versions.get()))
    assert files == {"/out/epochs": b"xx", "/out/large": bytes(2_000_000)}

    job.start(Resume=False)
    wait_for_attempt(job)
    assert read_last_output(job) == "found 0"
    with other:
        assert Deployment.objects.get().first_checkpoints is None


@pytest.mark.parametrize(
    ("name", "results", "code"),
    [
        ("main", ["/out"], "files_missing"),
        ("other", ["/out"], "invalid_request"),
        ("main", [], "invalid_request"),
    ],
)
def test_checkpoint_needs_an_upload_and_a_job_with_results(home, name, results, code):
    with pytest.raises(Refusal) as refusal:
        home.deploy(make_training(results=results), Checkpoints={name: "0" * 64})
    assert refusal.value.code == code


def test_results_of_crashes_stay_until_they_are_fetched(world, home, job):
    job.start(Resume=True)
    wait_for_attempt(job)
    with home:
        assert ResultsVersion.objects.filter(attempt=1).update(fetched_at=timezone.now())

    job.start(Resume=True)
    instance = wait_for_attempt(job)
    world.run_for(1)

    assert read_last_output(job) == "found 2"
    with home:
        assert [version.attempt for version in instance.results_versions.all()] == [3, 2]
        assert len(ResultsStore.for_job(instance).list_bundle_digests()) == 2


def test_start_without_results_begins_anew_and_keeps_the_earlier_ones(home, job):
    job.start(Resume=False)
    instance = wait_for_attempt(job)

    assert read_last_output(job) == "found 0"
    with home:
        assert AllocationResults().open(instance, 1)


def test_new_version_gets_the_results_by_path_and_passes_them_on_if_it_cannot_start(home, job):
    home.engine.missing_images.add("missing")
    job.update(make_training("missing"), Resume=True)
    assert wait_for_attempt(job).reason == "image_missing"

    job.update(make_training(results=["/logs", "/out"]))
    wait_for_attempt(job)

    assert read_last_output(job) == "found 1"


def test_job_whose_results_were_deleted_fails_instead_of_starting_from_zero(home, job):
    with home:
        store = ResultsStore.for_job(job.instances[0])
        shutil.rmtree(store.get_bundle_folder(ResultsVersion.objects.get().digest))

    job.start(Resume=True)

    assert wait_for_attempt(job).reason == "results_incomplete"
    assert len(job.containers) == 1


def test_damaged_chunks_of_results_are_fetched_again_at_the_next_try(world, home, monkeypatch):
    instance = wait_for_attempt(job := home.deploy(make_training("large")))
    with home:
        store = ResultsStore.for_job(instance)
        model = max(store.read_entries(ResultsVersion.objects.get().digest), key=lambda entry: entry.size)
        originals = {chunk: store.read(chunk) for chunk in model.chunks}
        store._get_chunk_path(model.chunks[-1]).write_bytes(b"x" * len(originals[model.chunks[-1]]))
    monkeypatch.setattr(inputs, "is_handed_over", lambda version: True)
    monkeypatch.setattr(inputs, "find_chunk_source", lambda allocation: object())
    monkeypatch.setattr(BundleFetcher, "fetch_missing", lambda *_: store.write_chunks(originals))

    job.start(Resume=True)

    world.run_until(lambda: "missing or damaged" in job.instances[0].progress)
    job.wait_for(*ENDED)
    assert read_last_output(job) == "found 1"


def test_job_of_release_0_5_continues_after_the_upgrade(home, job):
    with home:
        job.row.instances.update(resume=None)
        for event in job.row.events.filter(kind="results"):
            del event.data["attempt"], event.data["paths"]
            event.save()
        ResultsVersion.objects.all().delete()
        archive = make_archive("out/", "out/epochs=xxx").read()
        (get_attempt_folder(job.instances[0], 1) / RESULTS_ARCHIVE).write_bytes(archive)
        for name in ("0072_fill_resume", "0082_versions_from_events"):
            for operation in importlib.import_module(f"deployments.migrations.{name}").Migration.operations:
                operation.code(apps, SimpleNamespace(connection=connection))

    job.start(Resume=True)
    wait_for_attempt(job)

    assert read_last_output(job) == "found 3"


def test_start_is_refused_while_only_the_container_has_all_results(home, monkeypatch):
    limit_results(monkeypatch)
    held = wait_for_attempt(job := home.deploy(make_training("large")))

    with pytest.raises(Refusal, match="a start deletes the results"):
        job.start(Resume=False)
    with pytest.raises(Refusal, match="are incomplete: 1 file of /out is missing"):
        job.start(Resume=True, Force=True)

    job.update(make_training())
    wait_for_attempt(job)
    assert held.execution_id in home.engine.containers


def test_job_waits_for_a_full_disk_and_then_stores_its_results(world, home, monkeypatch):
    job = home.deploy(make_job("sleep 1; echo weights > /out/model; exit 1", results="/out"))
    job.wait_for("Running")
    with monkeypatch.context() as patch:
        fill_disk(patch)
        world.run_until(lambda: job.instances[0].is_waiting_for_disk)

    job.wait_for("Failed")

    with home:
        assert (job.instances[0].held_bytes, ResultsVersion.objects.get().size_bytes > 0) == (0, True)


def test_job_that_answers_a_stop_with_exit_code_0_waits_for_the_disk_and_is_not_finished(
    world, home, monkeypatch
):
    job = home.deploy(make_job("sleep 600", results="/out"))
    job.wait_for("Running")
    [container] = job.running
    container.on_stop = lambda: (container.write_file("/out/saved", "weights"), container.exit(0))
    with monkeypatch.context() as patch:
        fill_disk(patch)
        job.stop()
        world.run_until(lambda: job.instances[0].is_waiting_for_disk)

    job.wait_for(*ENDED)

    with home:
        assert (job.instances[0].reason, ResultsVersion.objects.get().size_bytes > 0) == ("stopped", True)


def test_stop_ends_the_wait_for_the_disk_and_the_job_continues_with_the_last_whole_results(
    world, home, job, monkeypatch
):
    with monkeypatch.context() as patch:
        home.engine.after_next("start", lambda: fill_disk(patch))
        job.start()
        world.run_until(lambda: job.instances[0].is_waiting_for_disk)
        job.stop()
        job.wait_for(*ENDED)

    with pytest.raises(Refusal, match="a start deletes the results"):
        job.start()
    job.start(Force=True)
    wait_for_attempt(job)

    assert read_last_output(job) == "found 1"
    assert any("with the results of attempt 1" in line for line in job.timeline)
