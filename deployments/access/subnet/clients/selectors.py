"""Reads who takes part in a private network beside the machines that run the deployment."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from django.db.models import QuerySet

from capabilities.models import Identity
from deployments.access.open.rules import PUBLISH
from deployments.lifecycle.version.selectors import readable
from deployments.models import Deployment, SubnetClient
from deployments.selectors import lacks_on


@dataclass(frozen=True, slots=True)
class Joiners:
    """The further members of a network. With any of them, the orchestrator's node is a member, too."""

    # The orchestrator's machine itself reaches the allocations: `subnet.join`.
    host: bool
    # The public key of each client, by its member id. Clients reach the others through the orchestrator's node.
    clients: Mapping[str, str]

    def __bool__(self) -> bool:
        return self.host or bool(self.clients)


def joiners_of(deployment: Deployment) -> Joiners:
    """Return the further members of a deployment's network. A job of another site has none here."""
    if deployment.site:
        return Joiners(host=False, clients={})
    ensemble = readable(deployment.version_id)
    clients = {row.member_id: row.public_key for row in SubnetClient.objects.filter(deployment=deployment)}
    return Joiners(host=bool(ensemble and ensemble.subnet_join), clients=clients)


def clients_shown(identity: Identity, deployment: Deployment) -> QuerySet[SubnetClient]:
    """Return the clients that a person may list and end: their own, or all if they manage the deployment."""
    rows = SubnetClient.objects.select_related("identity").filter(deployment=deployment)
    return rows.filter(identity=identity) if lacks_on(identity, deployment, PUBLISH) else rows
