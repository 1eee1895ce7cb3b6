"""Decides which allocations a next version changes.

The engine compares members. So an allocation whose content is the same gets the members that it had, and any other
gets a new `revision`.
"""

import secrets
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from uuid import UUID

from capabilities.models import Identity
from capabilities.rules.legacy_text import is_translated_from_compose
from deployments.ensemble.job_defaults import RUN_FOLDER
from deployments.ensemble.model import AllocationSpec, Ensemble, NodeSpec
from deployments.ensemble.secrets import list_allocation_secrets
from deployments.models import Allocation, Deployment, Version
from deployments.rules.images import PinnedImage
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.rules.states import Desired
from deployments.rules.versions import IN_PLACE_FIELDS, normalize_immutable_fields
from deployments.secrets.issued_values import list_changed_secrets
from deployments.submission.bundle_comparer import BundleComparer
from deployments.submission.image_tags import (
    TagResolver,
    follows_tag,
    has_mutable_tag,
    keep_image_pin,
    was_image_rebuilt,
)
from deployments.submission.legacy_form import (
    adds_only_conditions,
    has_legacy_form,
    keep_legacy_files,
    keep_legacy_form,
    keep_legacy_nodes,
)
from deployments.versions.selectors import load_version_ensemble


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
        if self._triggers is ChangeTriggers.SECRETS and was_image_rebuilt(spec, rows):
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
