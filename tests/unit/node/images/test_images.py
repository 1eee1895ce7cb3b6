"""What images add to a disk, and which of them go first."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from node.images.rules import (
    Layer,
    StoredImage,
    compute_image_disk_usage,
    normalize_image_name,
    resolve_image_ids,
    select_images_to_delete,
)
from workers.images.inventory import parse_image_layers

NOW = datetime(2026, 1, 31, tzinfo=UTC)
BASE, PYTHON, NODE = Layer("base", 100), Layer("python", 40), Layer("node", 30)


def image(key: str, *parts: Layer, days: float = 0, **changes: Any) -> StoredImage:
    return StoredImage(key, parts, NOW - timedelta(days=days), **changes)


def test_shared_layer_counts_once_and_not_at_all_if_preinstalled() -> None:
    images = [image("a", BASE, PYTHON), image("b", BASE, NODE)]
    assert compute_image_disk_usage(images) == {"a": 140, "b": 30}
    assert compute_image_disk_usage([*images, image("by hand", BASE, brought=False)]) == {"a": 40, "b": 30}


def test_least_recently_used_images_are_deleted_until_enough_is_free() -> None:
    images = [
        image("new", PYTHON, days=1),
        image("old", NODE, days=3),
        image("busy", BASE, days=9, busy=True),
        image("by hand", BASE, days=9, brought=False),
    ]
    assert select_images_to_delete(images, now=NOW, kept_s=5 * 86_400, needed_bytes=0) == []
    assert select_images_to_delete(images, now=NOW, kept_s=5 * 86_400, needed_bytes=30) == ["old"]
    assert select_images_to_delete(images, now=NOW, kept_s=5 * 86_400, needed_bytes=31) == ["old", "new"]
    assert select_images_to_delete(images, now=NOW, kept_s=2 * 86_400, needed_bytes=0) == ["old"]


def test_image_from_an_earlier_release_never_expires_and_is_deleted_last() -> None:
    images = [image("kept", PYTHON, days=9, kept=True), image("unused", NODE, days=1)]
    assert select_images_to_delete(images, now=NOW, kept_s=0, needed_bytes=0) == ["unused"]
    assert select_images_to_delete(images, now=NOW, kept_s=1e9, needed_bytes=30) == ["unused"]
    assert select_images_to_delete(images, now=NOW, kept_s=1e9, needed_bytes=31) == ["unused", "kept"]


def test_deleting_one_of_two_images_frees_only_what_it_does_not_share() -> None:
    images = [
        image("a", BASE, PYTHON, days=3),
        image("b", BASE, NODE, days=2),
        image("c", Layer("c", 5), days=1),
    ]
    assert select_images_to_delete(images, now=NOW, kept_s=1e9, needed_bytes=41) == ["a", "b"]


@pytest.mark.parametrize(
    ("given", "full"),
    [
        ("alpine", "alpine:latest"),
        ("docker.io/library/alpine:3", "alpine:3"),
        ("docker.io/grafana/grafana", "grafana/grafana:latest"),
        ("localhost:5000/a/b", "localhost:5000/a/b:latest"),
        ("localhost:5000/a:1@sha256:ab", "localhost:5000/a@sha256:ab"),
    ],
)
def test_image_name_is_normalized_as_the_engine_lists_it(given: str, full: str) -> None:
    assert normalize_image_name(given) == full


def test_an_image_is_found_by_each_name_and_by_its_id() -> None:
    names = {"sha256:" + "a" * 64: ["alpine:3", "alpine:latest"], "sha256:" + "b" * 64: []}
    first, second = names
    assert resolve_image_ids(["docker.io/alpine"], names) == {first}
    assert resolve_image_ids(["b" * 12, "alpine:4", "b" * 11], names) == {second}


def test_images_share_a_layer_only_with_the_same_history_and_content() -> None:
    def history(*steps: tuple[str, int]) -> list[dict[str, Any]]:
        return [{"Created": 1, "CreatedBy": step, "Size": size} for step, size in reversed(steps)]

    base, empty = ("ADD rootfs", 100), ("CMD sh", 0)
    one = parse_image_layers(["x", "y", "z"], history(base, empty, ("WORKDIR /app", 0), ("COPY a", 7)))
    two = parse_image_layers(["x", "q"], history(base, empty, ("COPY b", 8)))
    other = parse_image_layers(["w"], history(base, empty))
    assert [layer.size for layer in one] == [100, 7]
    assert one[0] == two[0] != other[0]
    assert one[1] != two[1]
