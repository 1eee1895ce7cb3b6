"""Reads who takes part in a private network beside the machines that run the deployment."""

from collections.abc import Mapping
from dataclasses import dataclass

from django.db.models import QuerySet

from capabilities.models import Identity
from deployments.addresses.rules import PUBLISH
from deployments.models import Deployment, SubnetClient
from deployments.selectors import describe_access_denial
from deployments.versions.selectors import find_readable_ensemble


@dataclass(frozen=True, slots=True)
class ExtraMembers:
    """The further members of a network. With any of them, the orchestrator's node is a member, too."""

    # The orchestrator's machine itself reaches the allocations: `subnet.join`.
    host: bool
    # The public key of each client, by its member id. Clients reach the others through the orchestrator's node.
    clients: Mapping[str, str]

    def __bool__(self) -> bool:
        return self.host or bool(self.clients)


def load_extra_members(deployment: Deployment) -> ExtraMembers:
    """Return the further members of a deployment's network. A job of another site has none here."""
    if deployment.site:
        return ExtraMembers(host=False, clients={})
    ensemble = find_readable_ensemble(deployment.version_id)
    clients = {row.member_id: row.public_key for row in SubnetClient.objects.filter(deployment=deployment)}
    return ExtraMembers(host=bool(ensemble and ensemble.subnet_join), clients=clients)


def list_visible_subnet_clients(identity: Identity, deployment: Deployment) -> QuerySet[SubnetClient]:
    """Return the clients that a person may list and end: their own, or all if they manage the deployment."""
    rows = SubnetClient.objects.select_related("identity").filter(deployment=deployment)
    return rows.filter(identity=identity) if describe_access_denial(identity, deployment, PUBLISH) else rows
