"""Finds tags that have moved, and pins an execution to what they name now.

A pin uses only members that sites of every release with builds know: the digest behind the name of an image, and for a
build `pull` with an argument that gives its image another name.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from capabilities.connections import close_database_connection
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import AllocationSpec
from deployments.ensemble.names import is_image
from deployments.ensemble.secrets import inject_secrets, list_workload_secrets
from deployments.ensemble.workload.build import BuildSpec
from deployments.ensemble.workload.model import Workload
from deployments.models import Allocation
from deployments.rules.images import ALWAYS, BUILT, ID, NEVER, OWN, PULLED, PinnedImage
from deployments.secrets.rules.registries import HUB, find_workload_login, parse_image_registry
from deployments.secrets.services import list_workload_registries, load_secret_values
from deployments.worker_interfaces import WORKER_INTERFACES
from node.models import Image
from node.workers.rules import is_local_node

DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")


def keep_image_pin(workload: Workload, before: Workload, source: str) -> Workload:
    """Return an execution with the pin of the one `before`, if that is for the same image.

    `source` is the text of that version. A digest in there is its author's, who may remove it.
    """
    if workload.build:
        token = before.build.args.get(PULLED) if before.build else ""
        pulled = token and _force_pull(workload.build, token) == before.build
        return replace(workload, build=before.build) if pulled else workload
    name, _, digest = before.image.partition("@")
    pinned = digest and name == workload.image and digest not in source
    return replace(workload, image=before.image) if pinned else workload


def _force_pull(build: BuildSpec, token: str) -> BuildSpec:
    return replace(build, pull=True, args={**build.args, PULLED: token})


def follows_tag(spec: AllocationSpec) -> bool:
    """Say whether an allocation asks for the newest image whenever it gets a new instance."""
    return spec.workload.pull_policy == ALWAYS


def has_mutable_tag(spec: AllocationSpec) -> bool:
    """Say whether a registry may have another image for an allocation as its author wrote it."""
    workload = spec.workload
    moves = bool(workload.build or not _is_fixed(workload.image))
    return spec.abilities.uses_container_images and workload.pull_policy != NEVER and moves


def _is_fixed(image: str) -> bool:
    return bool("@" in image or image.startswith((OWN, BUILT)) or ID.fullmatch(image))


def was_image_rebuilt(spec: AllocationSpec, instances: Sequence[Allocation]) -> bool:
    """Say whether somebody has given the name of an allocation's image to another one, on the host node by hand.

    An image that the site has pulled for other work does not count.
    """
    if not spec.abilities.uses_container_images or spec.workload.build or _is_fixed(spec.workload.image):
        return False
    ran = {
        PinnedImage.parse(row.image).image_id for row in instances if row.image and is_local_node(row.node_id)
    }
    current_id = WORKER_INTERFACES.image_id(spec.workload.image) if ran and WORKER_INTERFACES.image_id else ""
    return (
        bool(current_id and ran - {current_id})
        and not Image.objects.filter(image_id=current_id, brought=True).exists()
    )


class TagResolver:
    """Asks for each tag once, with the logins of an owner. `token` marks the builds that have to pull."""

    def __init__(self, owner: Identity, token: str) -> None:
        self._owner = owner
        self._token = token
        self._digests: dict[str, str] = {}

    def pin_image(self, spec: AllocationSpec) -> AllocationSpec:
        """Return the allocation with the image that its tag names now, or with a build that asks for its bases."""
        workload = spec.workload
        if build := workload.build:
            return replace(spec, workload=replace(workload, build=_force_pull(build, self._token)))
        name = workload.image.partition("@")[0]
        return replace(spec, workload=replace(workload, image=f"{name}@{self._resolve_digest(spec, name)}"))

    def describe_moved_tags(self, spec: AllocationSpec, images: Sequence[PinnedImage]) -> list[str]:
        """Say why the `images` of an allocation's instances are not the newest; nothing if they are."""
        workload = spec.workload
        name, _, pin = workload.image.partition("@")
        if pin and not workload.build:
            images = [PinnedImage(pin, (workload.image,))]
        # Another site has named the bases, and must not make this one ask any host.
        hosts = {HUB, *list_workload_registries(self._owner, workload)}
        known_digests = [
            image.digests if workload.build else {name: image.digests.get(name, set())} for image in images
        ]
        if not images or not all(
            is_image(tag) and parse_image_registry(tag) in hosts
            for digests in known_digests
            for tag in digests
        ):
            return ["it is not known which images it has of its registry"]
        moved = {
            tag
            for digests in known_digests
            for tag in digests
            if self._resolve_digest(spec, tag) not in digests[tag]
        }
        return [f"the tag {tag} has moved" for tag in sorted(moved)]

    def _resolve_digest(self, spec: AllocationSpec, tag: str) -> str:
        if tag not in self._digests:
            self._digests[tag] = self._query_registry(spec, tag)
        return self._digests[tag]

    def _query_registry(self, spec: AllocationSpec, tag: str) -> str:
        workload = Workload(image=tag, registry_login=find_workload_login(spec.workload, tag))
        if names := list_workload_secrets(workload):
            workload = inject_secrets(
                workload, {name: value.data for name, value in load_secret_values(self._owner, names).items()}
            )
        close_database_connection()
        try:
            if WORKER_INTERFACES.digest is None or not DIGEST.fullmatch(
                digest := WORKER_INTERFACES.digest(workload)
            ):
                raise Refusal("tag_unknown", "the container engine of this site does not tell")
        except Refusal as refusal:
            raise Refusal(
                "tag_unknown",
                f"allocations.{spec.name}: cannot find out whether {tag} has moved: {refusal.detail}",
                status=409,
                hint="leave the tags alone, or give an image of no registry `pull_policy: never`",
            ) from None
        return digest
