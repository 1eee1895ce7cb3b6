"""One person's use of a supply of the site leaves some for the others."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.repository import Repository
from deployments.images.services import add_disk_image
from deployments.models import VmImage
from deployments.queue.services.queue import require_queue_capacity
from deployments.uploads.services import fetch_git_repository, get_upload_store
from deployments.worker_interfaces import WORKER_INTERFACES
from node.models import Image
from tests.support.storage.downloads import CHECKSUM, CONTENT, server  # noqa: F401
from workers.images import vm_downloads
from workers.images.maintenance import describe_image_space_problem


@pytest.fixture
def size(monkeypatch):
    """Return a function that sets the size of a supply."""
    return lambda name, value: monkeypatch.setitem(NUMBERS.__dict__, name, value)


def add_disk(people, owner, name, url="https://example.org/disk"):
    return add_disk_image(owner=people.identity(owner), name=name, url=url, checksum=CHECKSUM, bundle="")


def test_one_user_cannot_exhaust_the_disk_image_count(people, size):
    size("vm_images_max_count", 4)
    add_disk(people, "bob", "one")
    add_disk(people, "bob", "two")
    with pytest.raises(Refusal, match="DMS_VM_IMAGES_MAX_COUNT"):
        add_disk(people, "bob", "three")
    assert add_disk(people, "charlie", "one")


def test_one_user_cannot_exhaust_disk_image_space(people, size, server):  # noqa: F811
    size("vm_images_max_bytes", 3 * len(CONTENT))
    VmImage.objects.filter(pk=add_disk(people, "bob", "first").pk).update(size_bytes=len(CONTENT))
    rows = [add_disk(people, name, "second", server.url) for name in ("bob", "charlie")]
    for row in rows:
        vm_downloads.download_vm_image(people.node, row)
        row.refresh_from_db()
    assert [row.state for row in rows] == ["failed", "here"]
    assert "DMS_VM_IMAGES_MAX_BYTES" in rows[0].progress


def test_only_images_in_use_count_against_the_share_of_their_owner(people, size):
    size("images_max_bytes", 100)
    bob, charlie = people.identity("bob"), people.identity("charlie")
    held = {"node": people.node, "owner": bob, "brought": True, "state": "here", "counted_bytes": 40}
    Image.objects.create(image_id="unused", **held)
    assert not describe_image_space_problem(people.node, bob.pk, 20)
    Image.objects.create(image_id="used", busy=True, **held)
    assert "DMS_IMAGES_MAX_BYTES" in describe_image_space_problem(people.node, bob.pk, 20)
    assert not describe_image_space_problem(people.node, charlie.pk, 20)


def test_one_user_cannot_fill_the_queue(people, size):
    size("queue_max", 4)
    for _ in range(2):
        people.deploy("bob", status="Preparing", queue_wanted=True, queued_at=people.node.created_at)
    with pytest.raises(Refusal, match="DMS_QUEUE_MAX"):
        require_queue_capacity(people.node, people.identity("bob"))
    require_queue_capacity(people.node, people.identity("charlie"))


def test_one_user_cannot_take_all_git_fetch_slots(people, size, monkeypatch):
    size("files_answer_s", 0.01)
    bob, charlie = people.identity("bob"), people.identity("charlie")
    begun, go_on = threading.Semaphore(0), threading.Event()
    bobs_folder = get_upload_store(bob).root

    def served(store, _):
        begun.release()
        return store.root != bobs_folder or go_on.wait(10)

    monkeypatch.setattr(WORKER_INTERFACES, "repository", served)
    repository = Repository.parse("https://example.org/slow.git")
    with ThreadPoolExecutor() as pool:
        for _ in range(NUMBERS.git_fetches_at_once // 2):
            pool.submit(fetch_git_repository, bob, repository)
            assert begun.acquire(timeout=10)
        with pytest.raises(Refusal, match="DMS_GIT_FETCHES_AT_ONCE"):
            fetch_git_repository(bob, repository)
        assert fetch_git_repository(charlie, repository)
        go_on.set()
