"""Decides who may use an image that is on the engine. Without evidence for an owner, the answer is no.

There are two kinds of evidence. The node's record says for whom it pulled or built the image. An image without a record
serves the site's people only if it has a name that no site gave it: then the machine's owner has built, loaded or
pulled it. Guests get such an image only if the owner offers it.
"""

import hashlib
import shutil
from collections.abc import Collection
from enum import Enum
from pathlib import Path
from typing import Final

from deployments.rules.images import BUILT, OWN
from node.allowances.rules import IMAGES, build_image_allowance
from workers.docker.engine import Engine
from workers.docker.rules.documents import Image
from workers.executors.order import ExecutionRequest
from workers.images import marks
from workers.images.logins import ANONYMOUS, load_operator_login
from workers.images.records import NEWS, list_image_repositories, list_image_tags

EVERYBODY: Final = "*"
# The people of this site, for an image from a registry that needs no login but is closed to guests.
OWN_SITE: Final = "own site"
# The label of every step of a build.
OWNER: Final = "dms.build"


class ImageDenial(Enum):
    """Why an owner may not use an image, as far as this is known without its registry."""

    LOGIN = "was pulled with a login, or built for somebody else"
    NAMELESS = "was neither pulled nor built for you"
    NOT_OFFERED = "its owner has not offered it to other sites"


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
    if request.of_other_site and _is_offered_by_name(image, request.allowances):
        return None
    needs_offer = request.of_other_site and IMAGES not in request.allowances
    if private.is_granted(image_id, OWN_SITE):
        return ImageDenial.NOT_OFFERED if needs_offer else None
    if all(name.startswith(BUILT) for name in (*list_image_tags(image), *repositories)):
        return ImageDenial.NAMELESS
    if private.has_record(image_id) or marks.is_marked_private(engine, image):
        return ImageDenial.LOGIN
    if needs_offer:
        return ImageDenial.NOT_OFFERED
    # The operator may have pulled it with their login, which does not serve other sites. A login that cannot be read
    # counts as one.
    if request.for_other_site and any(load_operator_login(name) != ANONYMOUS for name in repositories):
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
