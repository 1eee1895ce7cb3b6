"""The records of the images that this site has pulled. It never deletes others.

The record of an image lies beside the files that say who may use it (`access.ImageAccessStore`). Its time is that of
the image's last use.
"""

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.atomic_files import write_atomically
from deployments.rules.images import PinnedImage
from workers.docker.engine import Engine
from workers.docker.rules.documents import Image
from workers.executors.order import ExecutionRequest

RECORD: Final = "brought"
BASES: Final = "bases"
# This file lies beside the folders of the records from the arrival of an image until the next look at the engine.
NEWS: Final = "news"
# The number of pulls of an image whose times are kept, to tell them from pulls by hand.
PULLS_KEPT: Final = 20
# Engines name these as the repository of an image that has none.
NO_REPOSITORIES: Final = frozenset({"<none>", "moby-dangling"})


@dataclass(frozen=True, slots=True)
class PullRecord:
    """The record of an image: for whom and for which deployment the site pulled it first, its names since then, and
    the times of the pulls."""

    owner: str = ""
    deployment: str = ""
    names: tuple[str, ...] = ()
    pulls: tuple[tuple[float, float], ...] = ()
    used_at: datetime = field(default_factory=lambda: datetime.now(UTC))

    def was_pulled_at(self, moment: float) -> bool:
        """Say whether a pull that the engine reported at this moment was one of the site. The engine reports a pull
        shortly before it ends."""
        return any(began <= moment <= ended for began, ended in self.pulls)


def list_image_tags(document: Image) -> tuple[str, ...]:
    """Return the names of an image, without the engine's text for an image that has none.

    The containerd store also lists the digest by which an image was pulled, which is no name.
    """
    tags: Iterable[str] = document.get("RepoTags") or ()
    return tuple(name for name in tags if name != "<none>:<none>" and "@" not in name)


def list_image_repositories(document: Image) -> set[str]:
    """Return the repositories in which the engine knows an image by its digest, as it does after a pull."""
    digests: Iterable[str] = document.get("RepoDigests") or ()
    return {name.partition("@")[0] for name in digests} - NO_REPOSITORIES


def list_engine_images(engine: Engine) -> list[Image]:
    """Return all images on the engine, also those on which others rest."""
    with engine.translate_errors("listing images"):
        images: list[Image] = engine.fetch(
            "/images/json", params={"all": "true"}, timeout_s=NUMBERS.docker_timeout_s
        )
    return images


def record_pull(
    folder: Path,
    image: Image,
    earlier: Image | None,
    request: ExecutionRequest,
    pull: tuple[float, float],
) -> None:
    """Record that this site has pulled the image `image`, unless the engine had it already.

    `earlier` is the engine's document of the image from before the pull, if there was one.
    """
    existing = find_pull_record(folder)
    if existing is None and earlier is not None:
        return
    first = existing or PullRecord(request.owner_did, request.deployment_id)
    new = set(list_image_tags(image)) - set(list_image_tags(earlier or {}))
    record = {
        "owner": first.owner,
        "deployment": first.deployment,
        "names": sorted({*first.names, *new}),
        "pulls": [*first.pulls, pull][-PULLS_KEPT:],
    }
    _write(folder / RECORD, json.dumps(record))
    (folder.parent / NEWS).touch(mode=0o600)


def record_build(folder: Path, image: PinnedImage) -> None:
    """Record on which images a build rests."""
    _write(folder / BASES, str(image))


def load_build_record(folder: Path) -> PinnedImage:
    """Return a built image with those on which it rests; nothing if an earlier release has built it."""
    try:
        return PinnedImage.parse((folder / BASES).read_text())
    except FileNotFoundError:
        return PinnedImage()


def _write(place: Path, text: str) -> None:
    place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomically(place, text)


def record_use(folder: Path) -> None:
    """Record that something uses the image now."""
    with suppress(OSError):
        os.utime(folder / RECORD)


def delete_pull_record(folder: Path) -> None:
    """Leave the image to the people who have pulled it by hand, too."""
    (folder / RECORD).unlink(missing_ok=True)


def find_pull_record(folder: Path) -> PullRecord | None:
    """Return the record of an image, or None if this site has not pulled it."""
    try:
        path = folder / RECORD
        document, changed = json.loads(path.read_text()), path.stat().st_mtime
        return PullRecord(
            owner=str(document["owner"]),
            deployment=str(document["deployment"]),
            names=tuple(map(str, document["names"])),
            pulls=tuple((float(began), float(ended)) for began, ended in document["pulls"]),
            used_at=datetime.fromtimestamp(changed, UTC),
        )
    except OSError, ValueError, KeyError, TypeError:
        return None
