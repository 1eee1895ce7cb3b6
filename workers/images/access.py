"""Decides who may use an image on the engine, and marks the images that were pulled with a login.

There are two kinds of evidence. The node's record says for whom it pulled or built the image. An image without a record
serves the site's people only if it has a name that no site gave it: then the machine's owner has built, loaded or
pulled it. Guests get such an image only if the owner offers it.

The records of a home alone cannot show that an image came with a login: another site on the engine and a restored
backup do not have them, and the engine has an image before its record is written. An image cannot get a label, so a
mark is an empty volume with labels.
"""

import hashlib
import shutil
import time
import uuid
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Final

from docker.auth import resolve_repository_name
from docker.errors import DockerException
from docker.utils import parse_repository_tag

from capabilities.config.numbers import NUMBERS
from deployments.rules.images import BUILT, OWN
from node.allowances.rules import IMAGES, build_image_allowance
from workers.docker.engine import Engine
from workers.docker.rules.documents import Image
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.images.logins import ANONYMOUS, load_operator_login
from workers.images.records import NEWS, list_engine_images, list_image_repositories, list_image_tags

EVERYBODY: Final = "*"
# The people of this site, for an image from a registry that needs no login but is closed to guests.
OWN_SITE: Final = "own site"
# The label of every step of a build.
OWNER: Final = "dms.build"

PREFIX: Final = "dms-private-image-"
MARK: Final = f"{LABEL}.private"
IMAGE, REPOSITORY, BEFORE, UNTIL = (f"{MARK}.{name}" for name in ("image", "repository", "before", "until"))
# The engine ends a pull as soon as nobody waits for it. After these causes it has ended it by itself.
ENDING_S: Final = 5.0
REFUSED: Final = (Cause.IMAGE_MISSING, Cause.IMAGE_UNAUTHORIZED)


class ImageDenial(Enum):
    """Why an owner may not use an image, as far as this is known without its registry."""

    LOGIN = "was pulled with a login, or built for somebody else"
    NAMELESS = "was neither pulled nor built for you"
    NOT_OFFERED = "its owner has not offered it to guests"


class ImageAccessStore:
    """Stores which owners may use which images of this home.

    Each image has a folder, with a file for each owner. Two processes may safely create them at the same time.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.news = folder / NEWS

    def has_record(self, image_id: str) -> bool:
        """Say whether there is a record of the image."""
        return self.get_folder(image_id).is_dir()

    def is_granted(self, image_id: str, owner_did: str) -> bool:
        """Say whether the image was pulled or built for this owner, or its registry gives it to everybody."""
        return self._file(image_id, EVERYBODY).exists() or self._file(image_id, owner_did).exists()

    def grant(self, image_id: str, owner_did: str) -> None:
        """Record that the image came for this owner, who may then run it without asking a registry."""
        self.get_folder(image_id).mkdir(mode=0o700, parents=True, exist_ok=True)
        self._file(image_id, owner_did).touch(mode=0o600)

    def forget(self, image_id: str) -> None:
        """Delete what is known about an image that the engine does not have any more."""
        shutil.rmtree(self.get_folder(image_id), ignore_errors=True)

    def prune_except(self, image_ids: Collection[str], *, before: float) -> None:
        """Delete the records of other images, unless they changed after `before`. An image with the same id may later
        come back by hand."""
        kept = {self.get_folder(image_id).name for image_id in image_ids}
        for folder in self._folder.glob("*/"):
            if folder.name not in kept and folder.stat().st_mtime < before:
                shutil.rmtree(folder, ignore_errors=True)

    def get_folder(self, image_id: str) -> Path:
        """Return the folder with the records of the image, which may not exist yet."""
        return self._folder / hashlib.sha256(image_id.encode()).hexdigest()

    def _file(self, image_id: str, owner_did: str) -> Path:
        return self.get_folder(image_id) / hashlib.sha256(owner_did.encode()).hexdigest()


def find_image_denial(
    engine: Engine, image: Image, request: ExecutionRequest, private: ImageAccessStore
) -> ImageDenial | None:
    """Return why the owner of the request may not use the image (the engine's document); None when they may."""
    image_id = str(image["Id"])
    if private.is_granted(image_id, request.owner_did):
        return None
    repositories = list_image_repositories(image)
    if request.is_guest and _is_offered_by_name(image, request.allowances):
        return None
    needs_offer = request.is_guest and IMAGES not in request.allowances
    if private.is_granted(image_id, OWN_SITE):
        return ImageDenial.NOT_OFFERED if needs_offer else None
    if all(name.startswith(BUILT) for name in (*list_image_tags(image), *repositories)):
        return ImageDenial.NAMELESS
    if private.has_record(image_id) or is_marked_private(engine, image):
        return ImageDenial.LOGIN
    if needs_offer:
        return ImageDenial.NOT_OFFERED
    # The operator may have pulled it with their login, which does not serve guests. A login that cannot be read
    # counts as one.
    if request.withholds_logins and any(load_operator_login(name) != ANONYMOUS for name in repositories):
        return ImageDenial.LOGIN
    return None


def _is_offered_by_name(image: Image, allowances: Collection[str]) -> bool:
    names = (*list_image_tags(image), *(image.get("RepoDigests") or ()))
    return any(name.startswith(OWN) or build_image_allowance(name) in allowances for name in names)


def is_built_by_site(image: Image, denied: ImageDenial) -> bool:
    """Say whether an image of the engine's list comes from a site's build. Steps of release 0.2 have no label."""
    return OWNER in (image.get("Labels") or {}) or (
        denied is ImageDenial.NAMELESS and bool(image.get("ParentId"))
    )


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
