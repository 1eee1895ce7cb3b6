"""The things of its owner that an ensemble reaches: secrets, volumes, datasets, images, logins and allowances."""

import json
import re
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, replace
from enum import StrEnum

from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.secrets import list_allocation_secrets
from deployments.ensemble.workload.build import BuildSpec
from deployments.rules.confinement import list_needed_allowances
from deployments.rules.images import BUILT
from deployments.secrets.rules.registries import HUB, list_dockerfile_images, parse_image_registry

# Returns the text of the Dockerfile of a build.
DockerfileReader = Callable[[BuildSpec], str]
_PLAIN = re.compile(r"[A-Za-z0-9][\w.:/@+-]*")
_ID = re.compile(r"(?:sha256:)?[0-9a-f]{4,64}|sha256:.*")


class AssetKind(StrEnum):
    """The kind of a thing, as a sentence names it."""

    SECRET = "the secret"  # noqa: S105
    VOLUME = "the volume"
    DATASET = "the dataset"
    IMAGE = "the image"
    LOGIN = "the registry login"
    ALLOWANCE = "the allowance"


@dataclass(frozen=True, slots=True)
class OwnerAsset:
    """Something of the owner. `use` tells apart the uses of one name that do not follow from each other."""

    kind: AssetKind
    name: str
    use: str = ""


def collect_used_assets(ensemble: Ensemble, dockerfile: DockerfileReader) -> dict[OwnerAsset, str]:
    """Return what an ensemble reaches, each with the path of one place that does."""
    paths = {
        asset: f"allocations.{name}"
        for name, spec in ensemble.allocations.items()
        for asset in _iter_assets(spec, dockerfile)
    }
    needed = list_needed_allowances(serialize_ensemble(ensemble))
    return paths | {OwnerAsset(AssetKind.ALLOWANCE, allowance): path for allowance, path in needed}


def _iter_assets(spec: AllocationSpec, dockerfile: DockerfileReader) -> Iterator[OwnerAsset]:
    workload = spec.workload
    # No container sees a login, so it must not become a variable, nor go to another registry.
    inside = replace(spec, workload=replace(workload, registry_login=None))
    yield from (OwnerAsset(AssetKind.SECRET, name) for name in list_allocation_secrets(inside))
    for volume in spec.volumes:
        remote = asdict(replace(volume, mount_destination="", read_only=False, formerly=(), shared=False))
        use = "" if volume.type == "local" else json.dumps(remote)
        yield OwnerAsset(AssetKind.VOLUME, volume.src or volume.name, f"{use}r")
        if not volume.read_only:
            yield OwnerAsset(AssetKind.VOLUME, volume.src or volume.name, f"{use}w")
    yield from (OwnerAsset(AssetKind.DATASET, file.dataset, file.digest) for file in workload.datasets)
    images = list(iter_image_assets(spec, dockerfile))
    yield from images
    if (login := workload.registry_login) and login.secret:
        hosts = {login.registry or parse_image_registry(image.name) for image in images}
        yield from (OwnerAsset(AssetKind.LOGIN, login.secret, host) for host in hosts)


def iter_image_assets(spec: AllocationSpec, dockerfile: DockerfileReader) -> Iterator[OwnerAsset]:
    """Yield the repositories from which an allocation gets images.

    Only the builder knows what a name with variables means. Such a name counts as the same while all of them are.
    """
    workload = spec.workload
    if not spec.abilities.uses_container_images:
        return
    build = workload.build
    text = dockerfile(build) if build else ""
    if build and not text:  # it is too large or a link, which the builder may read all the same
        yield OwnerAsset(
            AssetKind.IMAGE,
            "of a Dockerfile that the site cannot read",
            json.dumps(build.document(), sort_keys=True),
        )
    for image in list_dockerfile_images(text) if build else [workload.image]:
        if _ID.fullmatch(image):
            yield OwnerAsset(AssetKind.IMAGE, image, "id")
        elif _PLAIN.fullmatch(image):
            yield OwnerAsset(AssetKind.IMAGE, normalize_repository(image))
        else:
            variables = [line for line in text.splitlines() if "=" in line and not _is_command_line(line)]
            yield OwnerAsset(
                AssetKind.IMAGE, image, json.dumps([build and build.args or None, variables], sort_keys=True)
            )


def list_private_images(spec: AllocationSpec, dockerfile: DockerfileReader) -> list[str]:
    """Return the repositories from which an allocation gets images, if it has a registry login."""
    return (
        [image.name for image in iter_image_assets(spec, dockerfile)] if spec.workload.registry_login else []
    )


def _is_command_line(line: str) -> bool:
    return line.upper().startswith(("RUN ", "CMD ", "COPY ", "LABEL ", "HEALTHCHECK "))


def normalize_repository(image: str) -> str:
    """Return the name of an image without tag and digest, and with its registry."""
    folder, slash, last = image.partition("@")[0].rpartition("/")
    name, registry = f"{folder}{slash}{last.partition(':')[0]}", parse_image_registry(image)
    if registry != HUB:
        return name
    path = re.sub(r"^[^/]*\.[^/]*/", "", name)
    return f"{HUB}/{path}" if "/" in path else f"{HUB}/library/{path}"


def is_official_image(image: OwnerAsset) -> bool:
    """Say whether an image is one of Docker's official ones, which need no login."""
    return not image.use and image.name.startswith(f"{HUB}/library/")


def is_ambiguous_image(image: OwnerAsset) -> bool:
    """Say whether a name may mean any image that a node keeps for its owner."""
    return bool(image.use) or image.name.startswith(BUILT)
