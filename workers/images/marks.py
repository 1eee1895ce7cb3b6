"""Marks on the engine the images that came with a login, so that no site takes them for images pulled by hand.

The records of a home cannot do that alone: another site on the engine and a restored backup do not have them, and the
engine has an image before its record is written. An image cannot get a label, so a mark is an empty volume with labels.
"""

import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from docker.auth import resolve_repository_name
from docker.errors import DockerException
from docker.utils import parse_repository_tag

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine
from workers.docker.rules.documents import Image
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.images.records import list_engine_images, list_image_repositories

PREFIX: Final = "dms-private-image-"
MARK: Final = f"{LABEL}.private"
IMAGE, REPOSITORY, BEFORE, UNTIL = (f"{MARK}.{name}" for name in ("image", "repository", "before", "until"))
# The engine ends a pull as soon as nobody waits for it. After these causes it has ended it by itself.
ENDING_S: Final = 5.0
REFUSED: Final = (Cause.IMAGE_MISSING, Cause.IMAGE_UNAUTHORIZED)


@dataclass(frozen=True, slots=True)
class PrivateImageMark:
    """The mark of one `image`, or of a pull that has not ended in good order.

    The latter covers the images of its `repository` except those that the engine had `before`. It stays at least
    `until` the pull must have ended or renewed it.
    """

    volume: str
    image: str
    repository: str
    before: tuple[str, ...]
    until: float

    def covers(self, image: Image) -> bool:
        """Say whether the image (the engine's document) may have come with a login."""
        if self.image:
            return bool(image["Id"] == self.image)
        return image["Id"] not in self.before and _is_from(image, self.repository)


def is_marked_private(engine: Engine, image: Image) -> bool:
    """Say whether a site has pulled the image with a login, or has not finished its pull."""
    return any(mark.covers(image) for mark in _list_marks(engine))


@contextmanager
def mark_during_pull(engine: Engine, image: str, before: Sequence[Image]) -> Iterator[Callable[[], None]]:
    """Cover what a pull brings, until the block ends. `before` are the images of the engine.

    A pull may take any time, so the block often calls the function that it gets, which renews the mark.

    After a failure a mark stays for a moment, because the engine may just be finishing the pull, and then for as long
    as it covers an image. `remove_unused_marks` removes it.
    """
    repository = _normalize_repository(parse_repository_tag(image)[0])
    existing_ids = " ".join(
        str(listed_image["Id"]) for listed_image in before if _is_from(listed_image, repository)
    )

    def mark(for_s: float) -> str:
        labels = {REPOSITORY: repository, BEFORE: existing_ids, UNTIL: str(time.time() + for_s)}
        return _create(engine, uuid.uuid4().hex, labels)

    lifetime_s = NUMBERS.docker_pull_timeout_s + NUMBERS.docker_timeout_s
    volume, marked_at = mark(lifetime_s), time.monotonic()

    def renew() -> None:
        nonlocal volume, marked_at
        if time.monotonic() - marked_at > lifetime_s / 2:
            earlier, volume, marked_at = volume, mark(lifetime_s), time.monotonic()
            _remove(engine, earlier)

    try:
        yield renew
    except ExecutorError as error:
        with suppress(ExecutorError):  # without the engine, the first mark stays
            mark(0 if error.cause in REFUSED else ENDING_S)
            _remove(engine, volume)
            remove_unused_marks(engine)
        raise
    _remove(engine, volume)


def mark_private(engine: Engine, image_id: str) -> None:
    """Mark an image that its registry gives only to a login."""
    _create(engine, _strip_algorithm(image_id), {IMAGE: image_id})


def remove_mark(engine: Engine, image_id: str) -> None:
    """Remove the mark of an image that the engine does not have any more."""
    _remove(engine, PREFIX + _strip_algorithm(image_id))


def remove_unused_marks(engine: Engine) -> None:
    """Remove the marks that cover no image and belong to no running pull."""
    now = time.time()
    if due := [mark for mark in _list_marks(engine) if mark.until < now]:
        images = list_engine_images(engine)  # after the marks, so that it has the image of each
        for mark in due:
            if not any(map(mark.covers, images)):
                _remove(engine, mark.volume)


def _list_marks(engine: Engine) -> Iterator[PrivateImageMark]:
    with engine.translate_errors("looking for the marks of private images"):
        volumes = engine.client().volumes(filters={"label": MARK})["Volumes"] or ()
    for volume in volumes:
        labels = volume["Labels"]
        yield PrivateImageMark(
            volume=volume["Name"],
            image=labels.get(IMAGE, ""),
            repository=labels.get(REPOSITORY, ""),
            before=tuple(labels.get(BEFORE, "").split()),
            until=float(labels.get(UNTIL, 0)),
        )


def _create(engine: Engine, name: str, labels: dict[str, str]) -> str:
    with engine.translate_errors("marking a private image"):
        engine.client().create_volume(PREFIX + name, labels={MARK: "1", **labels})
    return PREFIX + name


def _remove(engine: Engine, volume: str) -> None:
    # A mark that stays only makes a node ask the registry.
    with suppress(ExecutorError), engine.translate_errors("removing a mark"):
        engine.client().remove_volume(volume)


def _strip_algorithm(image_id: str) -> str:
    return image_id.rpartition(":")[2]


def _is_from(image: Image, repository: str) -> bool:
    return repository in map(_normalize_repository, list_image_repositories(image))


def _normalize_repository(repository: str) -> str:
    """Return one spelling for `postgres` and `docker.io/library/postgres`."""
    try:
        registry, path = resolve_repository_name(repository)
    except DockerException:
        return repository
    return f"{registry}/{path.removeprefix('library/')}"
