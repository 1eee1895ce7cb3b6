"""The deployment and the requests with which the share matrix is checked."""

import copy
from dataclasses import dataclass
from typing import Any

from django.test import Client
from django.utils import timezone

from capabilities.models import AuditEntry
from deployments.addresses.visits import ensure_web_address
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Bid, BidRequest, DeploymentEvent, Schedule, Transfer
from dmsweb.accounts.models import User
from dmsweb.accounts.services import set_user_active
from dmsweb.accounts.token.services import create_api_token
from node.actors import invocation
from node.models import Image
from node.volumes.services import record_volume_mount
from tests.support.deployments import factories
from tests.support.web.access_matrix import AccessScene, roll_back_changes

# The name of the deployment, and of its volume, its image, its address and a secret.
NAME = "marker"
TEAM = "lab/team"


@dataclass(frozen=True)
class Probe:
    """A request. `names`: it names something of the scene; otherwise it may show it."""

    method: str
    path: str
    body: dict[str, Any]
    names: bool
    json: bool = False


class ShareScene:
    """Bob's deployment with all that belongs to it, and charlie, a deployer in bob's team."""

    def __init__(self, people: Any) -> None:
        self.people = people
        self.ask("alice", "/dms/organisation/new", Name="lab")
        self.ask("alice", "/dms/team/new", Name=TEAM)
        for name in ("bob", "charlie"):
            self.ask("alice", "/dms/organisation/member", Organisation="lab", User=name)
            self.ask("alice", "/dms/team/member", Team=TEAM, User=name, Role="deployer")
        bob, node = people.identity("bob"), people.node
        one = factories.make_allocation("service", volumes=[f"{NAME}:/data"])
        self.deployment = factories.submit_ensemble(
            node, bob, factories.make_ensemble({"hello": one}, metadata={"name": NAME})
        )
        deployment_advance(self.deployment.pk)
        Allocation.objects.update(status="running", execution_id="x-1", executor="vm")
        self.allocation = Allocation.objects.get()
        volume = record_volume_mount(
            node, owner=bob, folder="f", name=NAME, now=timezone.now(), allocation_id=self.allocation.pk
        )
        named = {"names": [f"{NAME}:latest"], "label": f"{NAME}:latest", "image_id": f"sha256:{1:064x}"}
        image = Image.objects.create(
            node=node, owner=bob, brought=True, pulled_for=self.deployment.pk, **named
        )
        # Requests name it by the same member as a volume.
        Transfer.objects.create(pk=volume.pk, owner=bob, target=node, name=NAME, state="cancelled")
        times = {"when": "08:00-18:00", "next_at": timezone.now(), "reckoned_at": timezone.now()}
        keys = {
            "schedules": Schedule.objects.create(owner=bob, name=NAME, service=self.deployment, **times).pk,
            "transfers": str(volume.pk),
            "volumes": str(volume.pk),
            "images": str(image.pk),
            "events": str(DeploymentEvent.objects.filter(deployment=self.deployment).latest("pk").pk),
            "bid-requests": str(BidRequest.objects.get(deployment=self.deployment).pk),
            "bids": str(Bid.objects.get(request__deployment=self.deployment).pk),
            "versions": str(self.deployment.version_id),
            "open": ensure_web_address(self.allocation, 1).name,
        }
        self.scene = AccessScene(self.deployment, "0" * 8 + "-0000" * 3 + "-" + "0" * 12, keys=keys)
        self.ask("bob", "/dms/node/deployment/secret/set", Name=NAME, Secret="value")
        self.clients = {name: self._clients(getattr(people, name)) for name in ("bob", "charlie")}

    def _clients(self, user: User) -> tuple[Client, Client]:
        return self.people.client(user.username), Client(
            headers={"authorization": f"Bearer {create_api_token(user, 'matrix')}"}
        )

    def ask(self, who: str, path: str, **payload: str) -> None:
        invocation.invoke(identity=self.people.identity(who), path=path, payload=payload, source="rest")

    def share(self, name: str, level: str = "") -> None:
        more = {"Level": level} if level else {}
        self.ask("bob", "/dms/node/deployment/share", ID=self.deployment.pk, With=name, **more)

    def relate(self, relation: str) -> None:
        """Make charlie what the relation says."""
        if relation in ("ended", "disabled"):
            for name in ("charlie", TEAM):
                self.share(name, "manage")
                if relation == "ended":
                    self.share(name)
            if relation == "disabled":
                set_user_active(User.objects.get(username="charlie"), active=False)
        elif relation == "left":
            self.share("charlie", "manage")
            self.ask("charlie", "/dms/node/deployment/share/leave", ID=self.deployment.pk)
        elif relation != "stranger":
            self.share(TEAM if "-" in relation else "charlie", relation.removeprefix("team-"))

    def answer(self, who: str, probe: Probe) -> tuple[Any, bool]:
        """Return the answer to the person's probe, and whether the audit log has a refusal of it."""
        client = self.clients[who][probe.path.startswith("/api/")]
        cookies, before = copy.deepcopy(client.cookies), AuditEntry.objects.count()
        with roll_back_changes():
            kind = {"content_type": "application/json"} if probe.json else {}
            answer = getattr(client, probe.method.lower())(probe.path, probe.body, **kind)
            told = AuditEntry.objects.order_by("pk")[before:]
            refused = any(entry.reason.startswith(("not_authorized", "not_found")) for entry in told)
        client.cookies = cookies
        return answer, refused

    def reaches(self, who: str, probe: Probe) -> bool:
        """Say whether the person gets through to what the probe names, or sees something of the scene."""
        answer, refused = self.answer(who, probe)
        if not probe.names:
            return NAME.encode() in answer.content or self.deployment.pk[:8].encode() in answer.content
        to_login = answer.get("Location", "").startswith("/login/")
        return not (refused or to_login or answer.status_code in (401, 403, 404))
