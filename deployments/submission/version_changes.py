"""Decides which allocations a next version changes, including those whose image tags have moved.

The engine compares members. So an allocation whose content is the same gets the members that it had, and any other
gets a new `revision`.

An execution is pinned to what its tags name now. A pin uses only members that sites of every release with builds know:
the digest behind the name of an image, and for a build `pull` with an argument that gives its image another name.
"""

import re
import secrets
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final
from uuid import UUID

from capabilities.connections import close_database_connection
from capabilities.models import Identity
from capabilities.rules.legacy_text import is_translated_from_compose
from capabilities.rules.refusal import Refusal
from deployments.ensemble.job_defaults import RUN_FOLDER
from deployments.ensemble.model import AllocationSpec, Ensemble, NodeSpec
from deployments.ensemble.names import is_image
from deployments.ensemble.secrets import inject_secrets, list_allocation_secrets, list_workload_secrets
from deployments.ensemble.workload.build import BuildSpec
from deployments.ensemble.workload.model import Workload
from deployments.models import Allocation, Deployment, Version
from deployments.rules.images import ALWAYS, BUILT, ID, NEVER, OWN, PULLED, PinnedImage
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.rules.states import Desired
from deployments.rules.versions import IN_PLACE_FIELDS, normalize_immutable_fields
from deployments.secrets.issued_values import list_changed_secrets
from deployments.secrets.rules.registries import HUB, find_workload_login, parse_image_registry
from deployments.secrets.services import list_workload_registries, load_secret_values
from deployments.submission.bundle_comparer import BundleComparer
from deployments.submission.legacy_form import (
    adds_only_conditions,
    has_legacy_form,
    keep_legacy_files,
    keep_legacy_form,
    keep_legacy_nodes,
)
from deployments.versions.selectors import load_version_ensemble
from deployments.worker_interfaces import WORKER_INTERFACES
from node.models import Image
from node.workers.rules import is_local_node

DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")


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
                digest := WORKER_INTERFACES.digest(workload, self._owner)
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


class ChangeTriggers(Enum):
    """The things that count as a change beside the members of an allocation and the content of its files."""

    NOTHING = auto()  # as for `scale` and `move`
    SECRETS = auto()  # a new value of a secret, and an image that was built again by hand
    TAGS = auto()  # that, and a tag that has moved
    EARLIER_IMAGE = auto()  # the ensemble is that of an earlier version, which may have run another image


@dataclass(frozen=True, slots=True)
class RevisedEnsemble:
    """A next version. `causes` say why allocations change, where their members do not show it."""

    ensemble: Ensemble
    causes: Mapping[str, Sequence[str]]


def resolve_image_tags(owner: Identity, ensemble: Ensemble) -> Ensemble:
    """Return a first version with the images that its tags name now. Raise Refusal if a registry does not tell."""
    tags = TagResolver(owner, _generate_revision())
    specs = {
        name: tags.pin_image(spec) if has_mutable_tag(spec) else spec
        for name, spec in ensemble.allocations.items()
    }
    return replace(ensemble, allocations=specs)


def assign_revisions(
    deployment: Deployment,
    ensemble: Ensemble,
    triggers: ChangeTriggers = ChangeTriggers.SECRETS,
    recreate: Collection[str] = (),
    name_owners: NameOwners = NO_OWNERS,
) -> RevisedEnsemble:
    """Return the ensemble as the next version stores it. Raise Refusal if a registry does not tell.

    The services in `recreate` change in any case.
    """
    versions = [deployment.version_id]
    if deployment.update_id is not None:  # the instances of that one may still run
        versions += deployment.updates.filter(pk=deployment.update_id).values_list("previous", flat=True)
    revision = RevisionBuilder(deployment, triggers, name_owners)
    wanted, *others = (
        revision.compare_with_version(version, ensemble) for version in dict.fromkeys(versions)
    )
    specs, causes = {}, {}
    for name, submitted in ensemble.allocations.items():
        compared = [comparison.allocations[name] for comparison in (wanted, *others)]
        if submitted.service in recreate and any(comparison.same for comparison in compared):
            compared = [
                AllocationComparison(compared[0].spec, causes=["somebody has asked for a new container"])
            ]
        same = next((comparison for comparison in compared if comparison.same), None)
        specs[name] = same.spec if same else revision.revise_allocation(submitted, compared[0].spec)
        if not same and compared[0].causes:
            causes[name] = compared[0].causes
    if triggers is not ChangeTriggers.EARLIER_IMAGE:
        specs |= _align_new_replicas(specs, load_version_ensemble(deployment.version_id), revision.token)
    next_ensemble, before = (
        replace(ensemble, allocations=specs, nodes=wanted.nodes),
        load_version_ensemble(deployment.version_id),
    )
    if adds_only_conditions(next_ensemble, before) and is_translated_from_compose(deployment.source):
        return RevisedEnsemble(before, causes)
    return RevisedEnsemble(next_ensemble, causes)


@dataclass(frozen=True, slots=True)
class AllocationComparison:
    """An allocation in the form that is closest to the one before, and whether it runs the same."""

    spec: AllocationSpec
    same: bool = False
    causes: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class VersionComparison:
    """An ensemble as compared with one version."""

    allocations: Mapping[str, AllocationComparison]
    nodes: Mapping[str, NodeSpec]


class RevisionBuilder:
    """The making of one version."""

    def __init__(self, deployment: Deployment, triggers: ChangeTriggers, name_owners: NameOwners) -> None:
        # A counter would not do: a version that is only tried has no number.
        self.token = _generate_revision()
        self._deployment, self._triggers, self._name_owners = deployment, triggers, name_owners
        stored = NameOwners.parse(deployment.name_owners).secrets
        self._reassigned = {
            name for name, owner in name_owners.secrets.items() if stored.get(name, owner) != owner
        }
        self._files, self._tags = BundleComparer(deployment.owner), TagResolver(deployment.owner, self.token)
        self._living: dict[tuple[str, str], list[Allocation]] = {}
        self._machines = set()
        for row in deployment.instances.exclude(desired=Desired.RETIRE).defer("spec"):
            revision = load_version_ensemble(row.version_id).allocations[row.name].revision
            self._living.setdefault((row.name, revision), []).append(row)
            self._machines.add(row.node_id)

    def compare_with_version(self, version: UUID, ensemble: Ensemble) -> VersionComparison:
        """Compare each allocation with the one of the same name, or with another copy, in a version."""
        before, source = (
            load_version_ensemble(version),
            Version.objects.values_list("source", flat=True).get(pk=version),
        )
        old_specs = {spec.service: spec for spec in before.allocations.values()} | dict(before.allocations)
        specs = {
            name: self._reuse_files_and_pin(spec, old, source)
            if (old := old_specs.get(name) or old_specs.get(spec.service))
            else spec
            for name, spec in ensemble.allocations.items()
        }
        alike = replace(ensemble, allocations=specs)
        if is_translated_from_compose(source) and self._triggers is not ChangeTriggers.EARLIER_IMAGE:
            if len(self._machines) < 2 or any(map(has_legacy_form, before.allocations.values())):
                alike = keep_legacy_nodes(alike, before)
            alike = keep_legacy_form(alike, before)
        compared = {
            name: self._compare_allocation(spec, ensemble.allocations[name], before.allocations.get(name))
            for name, spec in alike.allocations.items()
        }
        return VersionComparison(
            compared,
            {key: _keep_previous_order(node, before.nodes.get(key)) for key, node in alike.nodes.items()},
        )

    def revise_allocation(self, submitted: AllocationSpec, adopted: AllocationSpec) -> AllocationSpec:
        """Return an allocation that changes. `adopted` has the files and the pin of the one before."""
        if self._triggers is ChangeTriggers.EARLIER_IMAGE:
            return submitted  # its revision tells the node which image it ran
        spec = (
            submitted if follows_tag(submitted) and self._triggers is not ChangeTriggers.NOTHING else adopted
        )
        if self._triggers is ChangeTriggers.TAGS and has_mutable_tag(submitted):
            spec = self._tags.pin_image(spec)
        return replace(spec, revision=self.token)

    def _reuse_files_and_pin(self, spec: AllocationSpec, old: AllocationSpec, source: str) -> AllocationSpec:
        old_workload = old.workload
        workload = spec.workload
        # `run` starts its job in any case, and its files need today's times.
        if RUN_FOLDER not in self._deployment.metadata:
            workload = self._files.reuse_identical_bundles(workload, old_workload)
        if is_translated_from_compose(source) and self._triggers is not ChangeTriggers.EARLIER_IMAGE:
            workload = (
                keep_legacy_files(
                    replace(spec, workload=keep_image_pin(workload, old_workload, source)), old, self._files
                )
                or workload
            )
        return replace(
            spec,
            workload=workload
            if self._triggers is ChangeTriggers.EARLIER_IMAGE
            else keep_image_pin(workload, old_workload, source),
        )

    def _compare_allocation(
        self, spec: AllocationSpec, submitted: AllocationSpec, old: AllocationSpec | None
    ) -> AllocationComparison:
        if old is None:
            return AllocationComparison(spec)
        rows, causes = self._living.get((old.name, old.revision), []), []
        if self._triggers in (ChangeTriggers.SECRETS, ChangeTriggers.TAGS):
            names = list_allocation_secrets(_copy_registry_login(spec, None)) & list_allocation_secrets(old)
            changed = list_changed_secrets(self._deployment.owner, rows, names, self._name_owners)
            causes += [f"the secret {name} has a new value" for name in sorted(changed - self._reassigned)]
            causes += [f"the secret {name} has another owner" for name in sorted(names & self._reassigned)]
        if normalize_immutable_fields(spec) != normalize_immutable_fields(old):
            return AllocationComparison(spec, causes=causes)
        images = [PinnedImage.parse(row.image) for row in rows if row.image]
        if self._triggers is ChangeTriggers.TAGS and has_mutable_tag(submitted):
            causes += self._tags.describe_moved_tags(spec, images)
        if self._triggers is ChangeTriggers.SECRETS and was_image_rebuilt(self._deployment.owner, spec, rows):
            causes.append(f"the image {spec.workload.image} was built again")
        if self._triggers is ChangeTriggers.EARLIER_IMAGE and self._ran_another_image(spec, old, images):
            causes.append("that version ran another image")
        if causes:
            return AllocationComparison(spec, causes=causes)
        in_place = {key: getattr(spec, key) for key in IN_PLACE_FIELDS}
        if set(spec.depends_on) == set(old.depends_on):
            del in_place["depends_on"]
        shared = {volume.mount_destination for volume in spec.volumes if volume.shared}
        volumes = tuple(replace(volume, shared=volume.mount_destination in shared) for volume in old.volumes)
        return AllocationComparison(
            _copy_registry_login(replace(old, volumes=volumes, **in_place), spec), same=True
        )

    def _ran_another_image(
        self, spec: AllocationSpec, old: AllocationSpec, images: Sequence[PinnedImage]
    ) -> bool:
        if spec.revision == old.revision or not images:
            return False
        rows = self._deployment.instances.filter(name=spec.name).exclude(image="").order_by("-round")
        for image, revision in rows.values_list("image", "spec__revision"):
            if (revision or "") == spec.revision:
                return PinnedImage.parse(image).image_id not in {current.image_id for current in images}
        return False


def _copy_registry_login(spec: AllocationSpec, source: AllocationSpec | None) -> AllocationSpec:
    """Return an allocation with the registry login of another one, or without any."""
    return replace(
        spec,
        workload=replace(spec.workload, registry_login=source.workload.registry_login if source else None),
    )


def _align_new_replicas(
    specs: Mapping[str, AllocationSpec], before: Ensemble, token: str
) -> dict[str, AllocationSpec]:
    """Return the new copies of services that stay as they are, with their revision: they get the same image."""
    staying = {spec.service: spec for spec in specs.values() if spec.revision != token}
    aligned = {}
    for name, spec in specs.items():
        if name not in before.allocations and spec.revision == token and (other := staying.get(spec.service)):
            workload = replace(spec.workload, image=other.workload.image, build=other.workload.build)
            aligned[name] = replace(spec, workload=workload, revision=other.revision)
    return aligned


def _keep_previous_order(node: NodeSpec, before: NodeSpec | None) -> NodeSpec:
    """Return the node with the order of allocations and ports that it had, if it has the same ones."""
    if before is not None and sorted(node.allocations) == sorted(before.allocations):
        node = replace(node, allocations=before.allocations)
    if before is not None and Counter(node.ports) == Counter(before.ports):
        node = replace(node, ports=before.ports)
    return node


def _generate_revision() -> str:
    """Return a new revision. The letter keeps YAML and SQLite's JSON from taking it for a number."""
    return f"r{secrets.token_hex(5)}"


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


def was_image_rebuilt(owner: Identity, spec: AllocationSpec, instances: Sequence[Allocation]) -> bool:
    """Say whether somebody has given the name of an allocation's image to another one, on the host node by hand.

    An image that the site has pulled for other work does not count. Nor does any for a guest, to whom the name may
    mean another image than to the machine's owner.
    """
    if owner.is_guest:
        return False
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
