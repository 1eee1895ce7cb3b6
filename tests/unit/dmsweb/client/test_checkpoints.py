"""A laptop's copy of a job's results: only a whole one replaces it, and the site is not trusted."""

import errno
import math
import os
import random
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.formats.bundle import Bundle, compute_chunk_digest
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, FILE, FOLDER, ROOT, BundleEntry
from dmsweb.client.callbacks import ApiSession, CallbackReporter
from dmsweb.client.checkpoints import store as store_module
from dmsweb.client.checkpoints.copier import CheckpointCopier
from dmsweb.client.checkpoints.unfinished_jobs import (
    UnfinishedJob,
    delete_old_checkpoints,
    find_unfinished_job,
    record_arrived_results,
    record_unfinished_job,
)
from dmsweb.home import Home
from tests.support.joined_site import JoinedSite
from tests.support.scripted_site import run_scripted_site

pytestmark = pytest.mark.ci
A, B, C, D = (random.Random(seed).randbytes(BUNDLE_CHUNK_BYTES) for seed in range(4))


@pytest.fixture
def laptop(tmp_path):
    """A laptop that has copied the weights A + B."""
    home, reports = Home(tmp_path / "home"), []
    (work := tmp_path / "work").mkdir()
    with run_scripted_site(JoinedSite("bob", home)) as site:
        job = UnfinishedJob(
            id=site.job_id,
            command_key="k",
            site_url=site.url,
            site_name="bob",
            result_paths=["out"],
            submitted_at=0,
        )
        record_unfinished_job(home, job)
        session = ApiSession(home, site.url, "token", CallbackReporter(None, None), math.inf)

        def offer(weights, age_s=0.0):
            (work / "weights").write_bytes(weights)
            return site.offer_folder(work, age_s)

        copier, store, first = (
            CheckpointCopier(session, job, reports.append),
            job.open_store(home),
            offer(A + B),
        )
        assert copier.run_round() > NUMBERS.results_copy_s / 2
        yield SimpleNamespace(
            home=home,
            site=site,
            job=job,
            session=session,
            copier=copier,
            store=store,
            reports=reports,
            offer=offer,
            first=first,
        )


def list_large_chunks(laptop):
    return sorted(file.read_bytes() for file in laptop.store.folder.iterdir() if file.stat().st_size > 10_000)


def test_only_changed_chunks_travel_and_outdated_ones_are_deleted(laptop):
    second = laptop.offer(A + C)
    laptop.copier.run_round()
    assert [chunk for chunk in laptop.site.sent if len(chunk) > 10_000] == [C]
    assert laptop.store.find_intact_checkpoint().digest == second
    assert list_large_chunks(laptop) == sorted([A, C])


@pytest.mark.parametrize("error", [SystemExit(), OSError(errno.ENOSPC, "No space left on device")])
@pytest.mark.parametrize("writes", range(5))
def test_copy_that_breaks_off_at_any_write_leaves_the_last_one(laptop, monkeypatch, error, writes):
    write, allowed = store_module.write_atomically, iter(range(writes))

    def write_or_fail(*arguments, **options):
        if next(allowed, None) is None:
            raise error
        write(*arguments, **options)

    second = laptop.offer(C + D)
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(store_module, "write_atomically", write_or_fail)
        laptop.copier.run_round()
        assert list_large_chunks(laptop) == sorted([A, B]), "a full disk gets its space back"
        raise SystemExit
    assert laptop.store.find_intact_checkpoint().digest == laptop.first
    laptop.copier.run_round()
    assert laptop.store.find_intact_checkpoint().digest == second


def test_copy_that_does_not_fit_is_reported_once(laptop, monkeypatch):
    monkeypatch.setitem(NUMBERS.__dict__, "home_min_free_bytes", 1 << 60)
    laptop.offer(C)
    laptop.copier.run_round()
    laptop.copier.run_round()
    assert ["of free disk" in report for report in laptop.reports] == [True]
    assert (laptop.store.find_intact_checkpoint().digest, laptop.site.sent) == (laptop.first, [])


def test_older_results_of_the_site_do_not_replace_the_copy(laptop):
    laptop.offer(C, age_s=3600.0)
    laptop.copier.run_round()
    assert (laptop.store.find_intact_checkpoint().digest, laptop.reports) == (laptop.first, [])


def offer_entry(site, entry):
    listing = BundleEntry(ROOT, FOLDER, 0o755).to_json_line() + entry.to_json_line()
    bundle = Bundle(FOLDER, 2, entry.size, (compute_chunk_digest(listing),))
    site.chunks |= {bundle.digest: bundle.document(), bundle.list[0]: listing, compute_chunk_digest(C): C}
    site.offer["version"] = bundle.digest


@pytest.mark.parametrize("trick", ["name", "version", "content", "size", "total"])
def test_hostile_checkpoint_changes_nothing(laptop, tmp_path, monkeypatch, trick):
    entry = BundleEntry(b"weights", FILE, 0o644, len(C), (compute_chunk_digest(C),))
    changes = {"name": {"path": b"../../escaped"}, "size": {"size": 1}}
    offer_entry(laptop.site, replace(entry, **changes.get(trick, {})))
    if trick == "version":
        laptop.site.offer["version"] = "../../escaped"
    elif trick == "content":
        laptop.site.chunks[entry.chunks[0]] = D
    elif trick == "total":
        monkeypatch.setattr(
            store_module,
            "NUMBERS",
            SimpleNamespace(files_max_count=9, files_max_bytes=3 * len(C), home_min_free_bytes=0),
        )
        offer_entry(laptop.site, replace(entry, size=4 * len(C), chunks=entry.chunks * 4))
    before = sorted(tmp_path.rglob("*"))
    laptop.copier.run_round()
    assert (laptop.store.find_intact_checkpoint().digest, sorted(tmp_path.rglob("*"))) == (
        laptop.first,
        before,
    )


def test_damaged_chunk_is_not_offered_and_is_fetched_again(laptop):
    (laptop.store.folder / compute_chunk_digest(A)).write_bytes(C)
    assert laptop.store.find_intact_checkpoint() is None
    laptop.copier.run_round()
    assert laptop.store.find_intact_checkpoint().digest == laptop.first


@pytest.mark.parametrize(
    ("outcome", "paths", "has_copy", "is_known"),
    [
        ("completed", ["out"], False, False),
        ("failed", ["out"], False, True),
        ("completed", ["out/log"], True, True),
    ],
)
def test_copy_goes_once_all_results_have_come_back(laptop, outcome, paths, has_copy, is_known):
    laptop.site.end(outcome)
    record_arrived_results(laptop.session, laptop.job.id, paths)
    assert laptop.store.folder.exists() == has_copy
    assert bool(find_unfinished_job(laptop.home, laptop.job.id)) == is_known


def test_copies_are_bounded_in_number_and_age(laptop, monkeypatch):
    monkeypatch.setitem(NUMBERS.__dict__, "checkpoints_kept", 1)
    for name, age_s in (("older", 60), ("expired", NUMBERS.checkpoints_kept_s + 60)):
        record_unfinished_job(laptop.home, job := replace(laptop.job, id=name))
        (folder := job.open_store(laptop.home).folder).mkdir()
        for place in (folder, folder.parent):
            os.utime(place, (time.time() - age_s,) * 2)
    delete_old_checkpoints(laptop.home)
    assert list(laptop.home.root.glob("checkpoints/*/copy")) == [laptop.store.folder]
    assert [bool(find_unfinished_job(laptop.home, name)) for name in ("older", "expired")] == [True, False]
