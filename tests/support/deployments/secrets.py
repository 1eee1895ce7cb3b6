"""A site whose people store secrets and deploy with them."""

import json
from dataclasses import dataclass
from typing import Any

from capabilities.models import Identity
from capabilities.people.services import (
    create_organisation,
    create_team,
    set_organisation_member,
    set_team_member,
)
from deployments.models import Deployment
from dmsweb.accounts.roles import get_role
from node.actors.invocation import invoke
from node.models import Node
from tests.support.deployments import factories

VALUE = "s3cr3t-value-of-the-test"


@dataclass
class SecretSite:
    node: Node
    admin: Identity
    alice: Identity
    bob: Identity

    def ask(self, who: Identity, verb: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/deployment/{verb}"
        return invoke(identity=who, path=path, payload=payload, source="rest", node=self.node).wire()

    def set(self, who: Identity, name: str, value: str = VALUE, **more: Any) -> dict[str, Any]:
        return self.ask(who, "secret/set", Name=name, Secret=value, **more)

    def deploy(self, who: Identity, *names: str) -> Deployment:
        answer = self.ask(who, "new", Ensemble=make_ensemble_with_secrets(*names))
        return Deployment.objects.get(pk=answer["EnsembleID"])


def make_ensemble_with_secrets(*names: str) -> str:
    variables = [f"V{number}=${{secret:{name}}}" for number, name in enumerate(names)]
    execution = {"type": "docker", "image": "alpine", "environment": variables}
    return json.dumps(
        factories.make_ensemble({"one": factories.make_allocation(executor="docker", execution=execution)})
    )


def create_vision_team(place: SecretSite, bob: str) -> None:
    """alice leads lab/vision; bob is in it with a role."""
    create_organisation(place.alice, "lab")
    set_organisation_member(place.alice, "lab", place.bob, "member")
    create_team(place.alice, "lab/vision")
    for who, role in ((place.alice, "deployer"), (place.bob, bob)):
        set_team_member(place.alice, "lab/vision", who, get_role(role))
