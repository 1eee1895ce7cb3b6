"""Finds tags that have moved, and pins an execution to what they name now.

A pin uses only members that sites of every release with builds know: the digest behind the name of an image, and for a
build `pull` with an argument that gives its image another name.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from capabilities.connections import close_database_connection
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.outside import OUTSIDE
from deployments.spec.ensemble.model import AllocationSpec
from deployments.spec.ensemble.names import is_image
from deployments.spec.ensemble.secrets import filled, named_in
from deployments.spec.ensemble.workload.build import Build
from deployments.spec.ensemble.workload.model import Workload
from deployments.storage.image.rules import ALWAYS, BUILT, ID, NEVER, OWN, PULLED, Ran
from deployments.storage.secret.rules.registries import HUB, login_for, registry_of
from deployments.storage.secret.services import registries_of, values_of
from node.models import Image
from node.workers.rules import is_local_node

DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")


def with_pin(workload: Workload, before: Workload, source: str) -> Workload:
    """Return an execution with the pin of the one `before`, if that is for the same image.

    `source` is the text of that version. A digest in there is its author's, who may remove it.
    """
    if workload.build:
        token = before.build.args.get(PULLED) if before.build else ""
        pulled = token and _pulling(workload.build, token) == before.build
        return replace(workload, build=before.build) if pulled else workload
    name, _, digest = before.image.partition("@")
    pinned = digest and name == workload.image and digest not in source
    return replace(workload, image=before.image) if pinned else workload


def _pulling(build: Build, token: str) -> Build:
    return replace(build, pull=True, args={**build.args, PULLED: token})


def follows_tag(spec: AllocationSpec) -> bool:
    """Say whether an allocation asks for the newest image whenever it gets a new instance."""
    return spec.workload.pull_policy == ALWAYS


def has_tag(spec: AllocationSpec) -> bool:
    """Say whether a registry may have another image for an allocation as its author wrote it."""
    workload = spec.workload
    moves = bool(workload.build or not _is_fixed(workload.image))
    return spec.executor == "docker" and workload.pull_policy != NEVER and moves


def _is_fixed(image: str) -> bool:
    return bool("@" in image or image.startswith((OWN, BUILT)) or ID.fullmatch(image))


def built_again(spec: AllocationSpec, instances: Sequence[Allocation]) -> bool:
    """Say whether somebody has given the name of an allocation's image to another one, on the host node by hand.

    An image that the site has pulled for other work does not count.
    """
    if spec.executor != "docker" or spec.workload.build or _is_fixed(spec.workload.image):
        return False
    ran = {Ran.parse(row.image).image_id for row in instances if row.image and is_local_node(row.node_id)}
    now = OUTSIDE.image_id(spec.workload.image) if ran and OUTSIDE.image_id else ""
    return bool(now and ran - {now}) and not Image.objects.filter(image_id=now, brought=True).exists()


class Tags:
    """Asks for each tag once, with the logins of an owner. `token` marks the builds that have to pull."""

    def __init__(self, owner: Identity, token: str) -> None:
        self._owner = owner
        self._token = token
        self._digests: dict[str, str] = {}

    def pinned(self, spec: AllocationSpec) -> AllocationSpec:
        """Return the allocation with the image that its tag names now, or with a build that asks for its bases."""
        workload = spec.workload
        if build := workload.build:
            return replace(spec, workload=replace(workload, build=_pulling(build, self._token)))
        name = workload.image.partition("@")[0]
        return replace(spec, workload=replace(workload, image=f"{name}@{self._digest(spec, name)}"))

    def moved(self, spec: AllocationSpec, images: Sequence[Ran]) -> list[str]:
        """Say why the `images` of an allocation's instances are not the newest; nothing if they are."""
        workload = spec.workload
        name, _, pin = workload.image.partition("@")
        if pin and not workload.build:
            images = [Ran(pin, (workload.image,))]
        # Another site has named the bases, and must not make this one ask any host.
        hosts = {HUB, *registries_of(self._owner, workload)}
        had = [one.digests if workload.build else {name: one.digests.get(name, set())} for one in images]
        if not images or not all(is_image(tag) and registry_of(tag) in hosts for one in had for tag in one):
            return ["it is not known which images it has of its registry"]
        moved = {tag for one in had for tag in one if self._digest(spec, tag) not in one[tag]}
        return [f"the tag {tag} has moved" for tag in sorted(moved)]

    def _digest(self, spec: AllocationSpec, tag: str) -> str:
        if tag not in self._digests:
            self._digests[tag] = self._ask(spec, tag)
        return self._digests[tag]

    def _ask(self, spec: AllocationSpec, tag: str) -> str:
        asked = Workload(image=tag, registry_login=login_for(spec.workload, tag))
        if names := named_in(asked):
            asked = filled(asked, {name: value.data for name, value in values_of(self._owner, names).items()})
        close_database_connection()
        try:
            if OUTSIDE.digest is None or not DIGEST.fullmatch(digest := OUTSIDE.digest(asked)):
                raise Refusal("tag_unknown", "the container engine of this site does not tell")
        except Refusal as refusal:
            raise Refusal(
                "tag_unknown",
                f"allocations.{spec.name}: cannot find out whether {tag} has moved: {refusal.detail}",
                status=409,
                hint="leave the tags alone, or give an image of no registry `pull_policy: never`",
            ) from None
        return digest
