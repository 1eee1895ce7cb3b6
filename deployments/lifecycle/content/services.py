"""Decides which allocations a next version changes.

The engine compares members. So an allocation whose content is the same gets the members that it had, and any other
gets a new `revision`.
"""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from uuid import UUID

from capabilities.models import Identity
from deployments.lifecycle.content.earlier import (
    adds_only_conditions,
    in_earlier_form,
    is_earlier,
    on_earlier_nodes,
    with_earlier_files,
)
from deployments.lifecycle.content.files import Comparison
from deployments.lifecycle.content.tags import Tags, built_again, follows_tag, has_tag, with_pin
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Allocation, Deployment, Version
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.rules.states import Desired
from deployments.rules.versions import IN_PLACE, content_of
from deployments.spec.ensemble.model import AllocationSpec, Ensemble, NodeSpec
from deployments.spec.ensemble.secrets import secrets_of
from deployments.spec.translate.compose import HEAD
from deployments.storage.image.rules import Ran
from deployments.storage.secret.given import changed_for


class Counts(Enum):
    """The things that count as a change beside the members of an allocation and the content of its files."""

    NOTHING = auto()  # as for `scale` and `move`
    SECRETS = auto()  # a new value of a secret, and an image that was built again by hand
    TAGS = auto()  # that, and a tag that has moved
    EARLIER_IMAGE = auto()  # the ensemble is that of an earlier version, which may have run another image


@dataclass(frozen=True, slots=True)
class Revised:
    """A next version. `causes` say why allocations change, where their members do not show it."""

    ensemble: Ensemble
    causes: Mapping[str, Sequence[str]]


def pulled(owner: Identity, ensemble: Ensemble) -> Ensemble:
    """Return a first version with the images that its tags name now. Raise Refusal if a registry does not tell."""
    tags = Tags(owner, _token())
    specs = {
        name: tags.pinned(spec) if has_tag(spec) else spec for name, spec in ensemble.allocations.items()
    }
    return replace(ensemble, allocations=specs)


def revised(
    deployment: Deployment,
    ensemble: Ensemble,
    counts: Counts = Counts.SECRETS,
    recreate: Collection[str] = (),
    name_owners: NameOwners = NO_OWNERS,
) -> Revised:
    """Return the ensemble as the next version stores it. Raise Refusal if a registry does not tell.

    The services in `recreate` change in any case.
    """
    versions = [deployment.version_id]
    if deployment.update_id is not None:  # the instances of that one may still run
        versions += deployment.updates.filter(pk=deployment.update_id).values_list("previous", flat=True)
    revision = Revision(deployment, counts, name_owners)
    wanted, *others = (revision.against(version, ensemble) for version in dict.fromkeys(versions))
    specs, causes = {}, {}
    for name, given in ensemble.allocations.items():
        compared = [one.allocations[name] for one in (wanted, *others)]
        if given.service in recreate and any(one.same for one in compared):
            compared = [Compared(compared[0].spec, causes=["somebody has asked for a new container"])]
        same = next((one for one in compared if one.same), None)
        specs[name] = same.spec if same else revision.new(given, compared[0].spec)
        if not same and compared[0].causes:
            causes[name] = compared[0].causes
    if counts is not Counts.EARLIER_IMAGE:
        specs |= _like_other_copies(specs, ensemble_in(deployment.version_id), revision.token)
    made, before = (
        replace(ensemble, allocations=specs, nodes=wanted.nodes),
        ensemble_in(deployment.version_id),
    )
    if adds_only_conditions(made, before) and deployment.source.startswith(HEAD):
        return Revised(before, causes)
    return Revised(made, causes)


@dataclass(frozen=True, slots=True)
class Compared:
    """An allocation in the form that is closest to the one before, and whether it runs the same."""

    spec: AllocationSpec
    same: bool = False
    causes: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Against:
    """An ensemble as compared with one version."""

    allocations: Mapping[str, Compared]
    nodes: Mapping[str, NodeSpec]


class Revision:
    """The making of one version."""

    def __init__(self, deployment: Deployment, counts: Counts, name_owners: NameOwners) -> None:
        # A counter would not do: a version that is only tried has no number.
        self.token = _token()
        self._deployment, self._counts, self._name_owners = deployment, counts, name_owners
        stored = NameOwners.parse(deployment.name_owners).secrets
        self._reassigned = {
            name for name, owner in name_owners.secrets.items() if stored.get(name, owner) != owner
        }
        self._files, self._tags = Comparison(deployment.owner), Tags(deployment.owner, self.token)
        self._living: dict[tuple[str, str], list[Allocation]] = {}
        self._machines = set()
        for row in deployment.instances.exclude(desired=Desired.RETIRE).defer("spec"):
            revision = ensemble_in(row.version_id).allocations[row.name].revision
            self._living.setdefault((row.name, revision), []).append(row)
            self._machines.add(row.node_id)

    def against(self, version: UUID, ensemble: Ensemble) -> Against:
        """Compare each allocation with the one of the same name, or with another copy, in a version."""
        before, source = (
            ensemble_in(version),
            Version.objects.values_list("source", flat=True).get(pk=version),
        )
        olds = {spec.service: spec for spec in before.allocations.values()} | dict(before.allocations)
        specs = {
            name: self._adopted(spec, old, source)
            if (old := olds.get(name) or olds.get(spec.service))
            else spec
            for name, spec in ensemble.allocations.items()
        }
        alike = replace(ensemble, allocations=specs)
        if source.startswith(HEAD) and self._counts is not Counts.EARLIER_IMAGE:
            if len(self._machines) < 2 or any(map(is_earlier, before.allocations.values())):
                alike = on_earlier_nodes(alike, before)
            alike = in_earlier_form(alike, before)
        compared = {
            name: self._compared(spec, ensemble.allocations[name], before.allocations.get(name))
            for name, spec in alike.allocations.items()
        }
        return Against(
            compared, {key: _in_order(one, before.nodes.get(key)) for key, one in alike.nodes.items()}
        )

    def new(self, given: AllocationSpec, adopted: AllocationSpec) -> AllocationSpec:
        """Return an allocation that changes. `adopted` has the files and the pin of the one before."""
        if self._counts is Counts.EARLIER_IMAGE:
            return given  # its revision tells the node which image it ran
        spec = given if follows_tag(given) and self._counts is not Counts.NOTHING else adopted
        if self._counts is Counts.TAGS and has_tag(given):
            spec = self._tags.pinned(spec)
        return replace(spec, revision=self.token)

    def _adopted(self, spec: AllocationSpec, old: AllocationSpec, source: str) -> AllocationSpec:
        had = old.workload
        workload = self._files.adopted(spec.workload, had)
        if source.startswith(HEAD) and self._counts is not Counts.EARLIER_IMAGE:
            workload = (
                with_earlier_files(replace(spec, workload=with_pin(workload, had, source)), old, self._files)
                or workload
            )
        return replace(
            spec,
            workload=workload if self._counts is Counts.EARLIER_IMAGE else with_pin(workload, had, source),
        )

    def _compared(self, spec: AllocationSpec, given: AllocationSpec, old: AllocationSpec | None) -> Compared:
        if old is None:
            return Compared(spec)
        rows, causes = self._living.get((old.name, old.revision), []), []
        if self._counts in (Counts.SECRETS, Counts.TAGS):
            names = secrets_of(_with_login(spec, None)) & secrets_of(old)
            changed = changed_for(self._deployment.owner, rows, names, self._name_owners)
            causes += [f"the secret {name} has a new value" for name in sorted(changed - self._reassigned)]
            causes += [f"the secret {name} has another owner" for name in sorted(names & self._reassigned)]
        if content_of(spec) != content_of(old):
            return Compared(spec, causes=causes)
        images = [Ran.parse(row.image) for row in rows if row.image]
        if self._counts is Counts.TAGS and has_tag(given):
            causes += self._tags.moved(spec, images)
        if self._counts is Counts.SECRETS and built_again(spec, rows):
            causes.append(f"the image {spec.workload.image} was built again")
        if self._counts is Counts.EARLIER_IMAGE and self._ran_another(spec, old, images):
            causes.append("that version ran another image")
        if causes:
            return Compared(spec, causes=causes)
        in_place = {key: getattr(spec, key) for key in IN_PLACE}
        if set(spec.depends_on) == set(old.depends_on):
            del in_place["depends_on"]
        shared = {one.mount_destination for one in spec.volumes if one.shared}
        volumes = tuple(replace(one, shared=one.mount_destination in shared) for one in old.volumes)
        return Compared(_with_login(replace(old, volumes=volumes, **in_place), spec), same=True)

    def _ran_another(self, spec: AllocationSpec, old: AllocationSpec, images: Sequence[Ran]) -> bool:
        if spec.revision == old.revision or not images:
            return False
        rows = self._deployment.instances.filter(name=spec.name).exclude(image="").order_by("-round")
        for image, revision in rows.values_list("image", "spec__revision"):
            if (revision or "") == spec.revision:
                return Ran.parse(image).image_id not in {one.image_id for one in images}
        return False


def _with_login(spec: AllocationSpec, of: AllocationSpec | None) -> AllocationSpec:
    """Return an allocation with the registry login of another one, or without any."""
    return replace(
        spec, workload=replace(spec.workload, registry_login=of.workload.registry_login if of else None)
    )


def _like_other_copies(
    specs: Mapping[str, AllocationSpec], before: Ensemble, token: str
) -> dict[str, AllocationSpec]:
    """Return the new copies of services that stay as they are, with their revision: they get the same image."""
    staying = {spec.service: spec for spec in specs.values() if spec.revision != token}
    found = {}
    for name, spec in specs.items():
        if name not in before.allocations and spec.revision == token and (other := staying.get(spec.service)):
            workload = replace(spec.workload, image=other.workload.image, build=other.workload.build)
            found[name] = replace(spec, workload=workload, revision=other.revision)
    return found


def _in_order(node: NodeSpec, before: NodeSpec | None) -> NodeSpec:
    """Return the node with the order of allocations and ports that it had, if it has the same ones."""
    if before is not None and sorted(node.allocations) == sorted(before.allocations):
        node = replace(node, allocations=before.allocations)
    if before is not None and Counter(node.ports) == Counter(before.ports):
        node = replace(node, ports=before.ports)
    return node


def _token() -> str:
    """Return a new revision. The letter keeps YAML and SQLite's JSON from taking it for a number."""
    return f"r{secrets.token_hex(5)}"
