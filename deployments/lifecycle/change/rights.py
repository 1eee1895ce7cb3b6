"""The bounds of a version that somebody other than the deployment's owner writes.

Every version runs as the owner: with their secrets, files, volumes, datasets, images and allowances. A colleague, and
a token for one deployment, may use only those that the deployment has already.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property, partial

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from capabilities.services import get_scoped_deployment_id
from deployments.lifecycle.change.rules.reach import Kind, Thing, images_of, open_to_all, reach_of, unclear
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Deployment
from deployments.rules.references import NameOwners
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.dataset.selectors import mountable_by
from deployments.storage.files.services import demand_bundles, store_of, store_with
from deployments.storage.secret.rules.registries import host_in, registry_of
from deployments.storage.secret.selectors import usable_by
from deployments.storage.secret.services import dockerfile_text
from deployments.storage.volume.told import names_there
from node.models import Volume


def is_guest(deployment: Deployment, author: Identity) -> bool:
    """Say whether an author has rights to this deployment, but not to all that its owner has."""
    return author.pk != deployment.owner_id or bool(get_scoped_deployment_id(author))


def files_hand_over(deployment: Deployment, author: Identity, ensemble: Ensemble) -> None:
    """Give the owner the author's uploads that an ensemble uses. Raise Refusal for those that the author lacks."""
    if not (new := _bundles(ensemble)):
        return
    for key in deployment.versions.order_by("-number").values_list("pk", flat=True):
        if not (new := new - _bundles(ensemble_in(key))):
            return
    demand_bundles(author, ensemble, only=new)
    own = store_of(deployment.owner)
    for digest in new:
        if not store_with(deployment.owner, digest).has(digest):
            own.take(store_of(author).root, digest)


def _bundles(ensemble: Ensemble) -> set[str]:
    return {digest for spec in ensemble.allocations.values() for digest in spec.workload.bundles}


class Bounds:
    """The things that a guest may use in the next version of a deployment."""

    def __init__(self, deployment: Deployment, author: Identity) -> None:
        self._deployment, self._author, self._owner = deployment, author, deployment.owner
        self._dockerfile = partial(dockerfile_text, self._owner)
        # A thing that the owner has taken out of the deployment is theirs again, though older versions name it.
        self._running = [ensemble_in(deployment.version_id)]
        if deployment.update is not None:
            self._running.append(ensemble_in(deployment.update.previous_id))
        self._given = {thing for one in self._running for thing in reach_of(one, self._dockerfile)}

    def demand(self, written: Ensemble, completed: Ensemble) -> Ensemble:
        """Return the `completed` ensemble without needless logins. Raise Refusal if it reaches too far."""
        ensemble = self._without_new_logins(written, completed)
        beyond = {
            f"{thing.kind} {thing.name}": path
            for thing, path in reach_of(ensemble, self._dockerfile).items()
            if thing not in self._given and not self._free(thing)
        } | dict((*self._unnamed(ensemble), *self._moves(ensemble)))
        if not beyond:
            return ensemble
        name, owner = self._deployment.name, self._owner
        reasons = tuple(
            Reason("share", f"only {owner} may add {what} to {name}", path) for what, path in beyond.items()
        )
        hint = f"ask {owner} to apply this version"
        if any(what.startswith(Kind.VOLUME) for what in beyond):
            hint += f"; you may add new volumes whose names begin with {name}_"
        raise Refusal(
            "not_authorized",
            f"{reasons[0].path}: {reasons[0].message}",
            status=403,
            hint=hint,
            reasons=reasons,
        )

    def _without_new_logins(self, written: Ensemble, completed: Ensemble) -> Ensemble:
        """Take back the logins that the site has added for official images, which need none."""
        allocations = dict(completed.allocations)
        for name, spec in completed.allocations.items():
            if written.allocations[name].workload.registry_login or not spec.workload.registry_login:
                continue
            alone = reach_of(replace(completed, allocations={name: spec}), self._dockerfile)
            new = any(thing.kind is Kind.LOGIN and thing not in self._given for thing in alone)
            if new and all(map(open_to_all, images_of(spec, self._dockerfile))):
                allocations[name] = replace(spec, workload=replace(spec.workload, registry_login=None))
        return replace(completed, allocations=allocations)

    def _free(self, thing: Thing) -> bool:
        """Say whether something that the deployment does not have yet takes nothing from its owner."""
        match thing.kind:
            case Kind.SECRET:
                theirs = usable_by(self._author).found.get(thing.name)
                usable = usable_by(self._owner, NameOwners.parse(self._deployment.name_owners))
                shared = theirs is not None and theirs == usable.found.get(thing.name)
                return shared and not get_scoped_deployment_id(self._author)
            case Kind.VOLUME:
                return self._new_volume(thing)
            case Kind.DATASET:
                return self._known_dataset(thing.use)
            case Kind.IMAGE:
                return open_to_all(thing) or not (unclear(thing) or self._needs_login(thing))
        return False

    def _known_dataset(self, digest: str) -> bool:
        """Say whether the deployment mounts another version of this dataset, or the author may mount it anyway."""
        mounted = [thing.use for thing in self._given if thing.kind is Kind.DATASET]
        if (
            mountable_by(self._owner)
            .filter(versions__digest=digest)
            .filter(versions__digest__in=mounted)
            .exists()
        ):
            return True
        return (
            not get_scoped_deployment_id(self._author)
            and mountable_by(self._author).filter(versions__digest=digest).exists()
        )

    def _new_volume(self, thing: Thing) -> bool:
        """Say whether a volume is new, or only this deployment has had it. Its name must not fit later projects."""
        name, deployment = thing.name, self._deployment
        if thing.use not in ("r", "w") or "/" in name or not name.startswith(f"{deployment.name}_"):
            return False
        if any(name in _volumes(one) for one in self._others):
            return False
        versions = deployment.versions.values_list("pk", flat=True)
        return name not in names_there(self._owner) or any(
            name in _volumes(ensemble_in(key)) for key in versions
        )

    def _needs_login(self, image: Thing) -> bool:
        """Say whether the owner has or had a login for an image. Nodes give it to them again without one."""
        if registry_of(image.name) in {host_in(name) for name in usable_by(self._owner).found}:
            return True
        specs = (spec for one in self._others for spec in one.allocations.values())
        private = (spec for spec in specs if spec.workload.registry_login)
        return any(image in images_of(spec, self._dockerfile) for spec in private)

    def _unnamed(self, ensemble: Ensemble) -> Iterator[tuple[str, str]]:
        """Yield the unnamed volumes of the owner's other deployments of this name that new allocations would get."""
        new = set(ensemble.allocations).difference(*(one.allocations for one in self._running))
        rows = Volume.objects.filter(owner=self._owner, deployment_name=self._deployment.name)
        others = rows.filter(allocation_name__in=new).exclude(deployment_key=self._deployment.pk)
        for name in others.values_list("allocation_name", flat=True):
            yield f"the files of an earlier {name}", f"allocations.{name}"

    def _moves(self, ensemble: Ensemble) -> Iterator[tuple[str, str]]:
        """Yield the machines to which the version would send placed ensemble nodes, and with them their volumes."""
        homes = dict(self._deployment.allocations.values_list("ensemble_node", "node__peer_id"))
        for name, node in ensemble.nodes.items():
            named = {one.nodes[name].peer for one in self._running if name in one.nodes}
            if node.peer and node.peer not in (*named, homes.get(name, node.peer)):
                yield f"a move of {name} to another machine", f"nodes.{name}.peer"

    @cached_property
    def _others(self) -> list[Ensemble]:
        """The wanted versions of the owner's other deployments."""
        rows = Deployment.objects.filter(owner=self._owner).exclude(pk=self._deployment.pk)
        return [ensemble_in(key) for key in rows.values_list("version", flat=True)]


def _volumes(ensemble: Ensemble) -> set[str]:
    return {volume.src for spec in ensemble.allocations.values() for volume in spec.volumes}
