"""Images from a real registry: the site counts and deletes those that it has pulled, and no others."""

from collections.abc import Callable, Iterator

import pytest
from docker import DockerClient
from docker.errors import ImageNotFound

from capabilities.config.numbers import Numbers
from node.images.services import request_image_deletion, request_image_pull
from node.machines.services.ledger import find_free_capacity, ledger
from node.models import Image, Node, NodeEvent, Onboarding
from tests.integration.docker_registry import Registry, push, run_registry
from tests.support.deployments import factories
from tests.support.engine import get_traits
from workers.images import maintenance

pytestmark = pytest.mark.django_db(transaction=True)

SIZE = 300_000


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory, docker_client: DockerClient) -> Iterator[Registry]:
    with run_registry(tmp_path_factory.mktemp("registry")) as made:
        yield made
        for found in docker_client.images.list():
            for name in found.tags:
                if name.startswith(f"{made.host}/"):
                    docker_client.images.remove(name, force=True)


@pytest.fixture
def node(db: None) -> Node:
    made = factories.make_node()
    made.executors = {"docker": {"available": True}}
    made.save()
    return made


def served(node: Node, asked: Image) -> None:
    """Do what the worker does for a pull: it looks at the images, and then runs the task that this sends."""
    maintenance.maintain_images(node)
    maintenance.pull_requested_image(node, maintenance.find_image_inventory(node), asked)


@pytest.fixture
def pulled(node: Node, store: Registry, docker_client: DockerClient) -> Callable[[str], Image]:
    """Return a function that makes an image and lets the node pull it in advance."""

    def pull(name: str) -> Image:
        reference = f"{store.host}/{name}:1"
        push(docker_client, reference, size=SIZE)
        asked = request_image_pull(node, factories.make_owner(), reference)
        served(node, asked)
        return Image.objects.get(node=node, label=reference)

    return pull


def on_disk(client: DockerClient) -> object:
    """Return what equals the bytes that an image of `SIZE` takes. Some engines count its descriptions, too."""
    return pytest.approx(SIZE * get_traits(client).copies_of_layers, rel=0.05)


def there(client: DockerClient, row: Image) -> bool:
    try:
        client.images.get(row.image_id)
    except ImageNotFound:
        return False
    return True


@pytest.mark.engines
def test_pulled_images_count_as_disk_usage_and_are_deleted_when_unused(
    node: Node, pulled: Callable[[str], Image], docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = pulled("unused")
    assert row.brought and row.counted_bytes == on_disk(docker_client)
    assert row.size_bytes == on_disk(docker_client)
    assert ledger(node).images.disk_bytes == row.counted_bytes
    view = find_free_capacity(node, {})
    assert view is not None and view[0].free.disk_bytes == view[0].onboarded.disk_bytes
    maintenance.maintain_images(node)
    assert there(docker_client, row)
    monkeypatch.setattr(maintenance, "NUMBERS", Numbers(image_kept_s=0.0))
    maintenance.maintain_images(node)
    assert not there(docker_client, row)
    assert ledger(node).images.disk_bytes == 0
    assert "deleted the image" in NodeEvent.objects.get(node=node, kind="image").text


def test_space_is_freed_by_deleting_the_least_recently_used_idle_image(
    node: Node, pulled: Callable[[str], Image], docker_client: DockerClient
) -> None:
    used, old, new = (pulled(name) for name in ("used", "old", "new"))
    # A container of somebody else, which does not even run.
    container = docker_client.containers.create(used.image_id)
    try:
        # Half an image too little: one must go.
        Onboarding.objects.filter(node=node).update(disk_bytes=used.counted_bytes * 5 // 2)
        maintenance.maintain_images(node)
        assert [there(docker_client, row) for row in (used, old, new)] == [True, False, True]
        assert maintenance.maintain_images(node, shortfall_bytes=1 << 60) == new.counted_bytes
        assert [there(docker_client, row) for row in (used, new)] == [True, False]
        row = Image.objects.get(node=node, label=used.label)
        assert (row.busy, row.containers) == (True, [container.name])
        view = find_free_capacity(node, {})
        assert view is not None and view[0].free.disk_bytes == used.counted_bytes * 3 // 2
    finally:
        container.remove()
    maintenance.maintain_images(node, shortfall_bytes=1 << 60)
    assert not there(docker_client, used)


def test_manually_pulled_or_tagged_images_are_never_deleted(
    node: Node,
    pulled: Callable[[str], Image],
    store: Registry,
    docker_client: DockerClient,
) -> None:
    hand = f"{store.host}/hand:1"
    push(docker_client, hand, size=SIZE)
    docker_client.images.pull(hand)
    named, again = pulled("named"), pulled("again")
    docker_client.images.get(named.image_id).tag(f"{store.host}/mine", "1")
    docker_client.images.pull(again.label)  # the engine says that it is up to date
    asked = request_image_pull(node, factories.make_owner("bob"), hand)
    served(node, asked)
    assert not Image.objects.filter(pk=asked.pk).exists()
    assert maintenance.maintain_images(node, shortfall_bytes=1 << 60) == 0
    rows = Image.objects.filter(node=node, label__startswith=store.host)
    assert sorted(rows.values_list("names", "brought")) == sorted(
        [
            ([hand], False),
            ([f"{store.host}/mine:1", named.label], False),
            ([again.label], False),
        ]
    )
    assert ledger(node).images.disk_bytes == 0


def test_a_request_to_delete_an_image_waits_for_the_container_of_a_deleted_deployment(
    node: Node, pulled: Callable[[str], Image], docker_client: DockerClient
) -> None:
    row = pulled("left")
    container = docker_client.containers.create(row.image_id, labels={"dms.node": node.identity.did})
    try:
        request_image_deletion(row)
        maintenance.maintain_images(node)
        assert there(docker_client, row)
    finally:
        container.remove()
    maintenance.maintain_images(node)
    assert not there(docker_client, row)
