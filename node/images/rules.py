"""Which bytes an image adds to a disk, and which unused images are deleted first."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

HUB = ("docker.io/", "index.docker.io/", "registry-1.docker.io/")
# The least number of digits with which people name an image by its id.
ID_MIN = 12


@dataclass(frozen=True, slots=True)
class Layer:
    """A layer with its size. Two images share a layer if it has the same key in both."""

    key: str
    size: int


@dataclass(frozen=True, slots=True)
class StoredImage:
    """An image on an engine. `busy`: something uses it. `brought`: the site has pulled it, and may delete it.

    `kept`: something may use it again, so it does not expire and is among the last to give up its room.
    """

    key: str
    layers: tuple[Layer, ...]
    used_at: datetime
    brought: bool = True
    busy: bool = False
    kept: bool = False


def normalize_image_name(reference: str) -> str:
    """Return an image's name as the engine lists it: without Docker Hub's address, and with the tag `latest`."""
    name = reference.strip()
    for prefix in HUB:
        name = name.removeprefix(prefix)
    name = name.removeprefix("library/")
    if "@" in name:
        repository, _, digest = name.partition("@")
        # With a digest, the engine ignores the tag.
        folder, slash, last = repository.rpartition("/")
        return f"{folder}{slash}{last.partition(':')[0]}@{digest}"
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def compute_image_disk_usage(images: Sequence[StoredImage]) -> dict[str, int]:
    """Return how many bytes each image of the site adds to the disk.

    A layer that several of them share counts for the first one. A layer that an image of others has, too, counts for
    none, because it would be there anyway.
    """
    seen = {layer.key for image in images if not image.brought for layer in image.layers}
    bytes_by_image = {}
    for image in images:
        if image.brought:
            new = {layer.key: layer.size for layer in image.layers if layer.key not in seen}
            seen |= new.keys()
            bytes_by_image[image.key] = sum(new.values())
    return bytes_by_image


def select_images_to_delete(
    images: Sequence[StoredImage], *, now: datetime, kept_s: float, needed_bytes: int
) -> list[str]:
    """Return the images to delete, the least recently used first.

    These are the ones that nothing has used for `kept_s`, and as many more as it takes to free `needed_bytes` bytes.
    """
    old = now - timedelta(seconds=kept_s)
    left = list(images)
    before = sum(compute_image_disk_usage(left).values())
    chosen = []
    unused = [image for image in images if image.brought and not image.busy]
    for image in sorted(unused, key=lambda candidate: (candidate.kept, candidate.used_at)):
        freed = before - sum(compute_image_disk_usage(left).values())
        if (image.kept or image.used_at >= old) and freed >= needed_bytes:
            break
        left.remove(image)
        chosen.append(image.key)
    return chosen


def resolve_image_ids(references: Iterable[str], names: Mapping[str, Collection[str]]) -> set[str]:
    """Return the ids of the images that workloads get when they ask for `references`. `names`: those of each image."""
    by_name = {normalize_image_name(name): key for key, all_names in names.items() for name in all_names}
    image_ids = set()
    for reference in set(references):
        digest = reference.removeprefix("sha256:")
        by_id = (
            key for key in names if len(digest) >= ID_MIN and key.removeprefix("sha256:").startswith(digest)
        )
        if key := by_name.get(normalize_image_name(reference)) or next(by_id, None):
            image_ids.add(key)
    return image_ids
