"""A site on which everybody has work of every kind, and the requests with which a guest account searches it."""

import copy
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

from django.test import Client
from django.utils import timezone

from bench.crowd import add_array
from capabilities.models import Identity
from capabilities.services import ensure_peer_identity
from deployments.addresses.visits import ensure_web_address
from deployments.engine.advance import deployment_advance
from deployments.models import (
    Allocation,
    Array,
    Dataset,
    DatasetVersion,
    Deployment,
    DeploymentEvent,
    Schedule,
    Secret,
)
from dmsweb.accounts.models import User
from dmsweb.accounts.token.services import create_api_token
from node.actors import invocation
from node.actors.registry import REGISTRY
from node.models import Image, Node, Peer
from node.volumes.services import record_volume_mount
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from tests.support.guest_accounts import make_guest_account
from tests.support.node.messaging import Sender
from tests.support.web.access_matrix import AccessScene, build_path, list_routes, roll_back_changes
from tests.support.web.people import People
from tests.support.web.share_matrix import Probe

# Every name of somebody else begins with this.
MARK = "unseen"
NOWHERE = "nosuchname"
# Fields of requests and queries that name a machine, a site or a person.
PLACE_FIELDS = ("Node", "On", "Site")
PERSON_FIELDS = ("Owner", "Identity", "User", "Team")
SMALL = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "1GiB"}}
SMALL_JOB = factories.make_ensemble({"work": factories.make_allocation(resources=SMALL)})


@dataclass(frozen=True)
class Belongings:
    """The work of one owner. All of it has the same `name`."""

    owner: Identity
    name: str
    deployment: Deployment
    scene: AccessScene

    @property
    def secrets(self) -> set[str]:
        """The texts besides its names that give it away."""
        keys = (self.deployment.pk, self.scene.array, self.scene.keys.get("schedules", ""))
        return {self.owner.did[-12:], *(key[:8] for key in keys if key.strip("0"))}


class GuestScene:
    """The guest lena among an administrator, a person, another guest account, a guest site and a pool partner."""

    def __init__(self, people: People) -> None:
        self.node = people.node
        for user in (people.alice, people.bob, people.charlie):
            User.objects.filter(pk=user.pk).update(username=f"{MARK}-{user.username}")
            Identity.objects.filter(user=user).update(name=f"{MARK}-{user.username}")
        self.admin = people.identity("alice")
        self.guest = make_guest_account()
        self.own = self._give_work(self.guest, "mine")
        owners = (self.admin, people.identity("bob"), make_guest_account(f"{MARK}-guest"))
        self.others = [self._give_work(owner, f"{owner.name}-work") for owner in owners]
        self._add_other_sites()
        dataset = Dataset.objects.create(owner=self.admin, name=f"{MARK}-data", for_site=True)
        DatasetVersion.objects.create(dataset=dataset, number=1, state=DatasetVersion.State.READY)
        self.job = factories.submit_ensemble(self.node, self.guest, SMALL_JOB | {"metadata": {"name": "job"}})
        deployment_advance(self.job.pk)
        self.ask(self.admin, "/dms/node/deployment/shutdown", ID=self.job.pk)

        self.browser = Client()
        self.browser.force_login(self.guest.user)
        self.token = create_api_token(self.guest.user, "laptop")
        self.program = Client(headers={"authorization": f"Bearer {self.token}"})
        secrets = {text for other in self.others for text in other.secrets} | {self.partner.did[-12:]}
        self._secret = re.compile("|".join((MARK, *map(re.escape, secrets))), re.IGNORECASE)

    def ask(self, caller: Identity, path: str, **payload: Any) -> dict[str, Any]:
        return invocation.invoke(identity=caller, path=path, payload=payload, source="rest").wire()

    def _give_work(self, owner: Identity, name: str) -> Belongings:
        now, node = timezone.now(), self.node
        service = factories.make_allocation("service", volumes=[f"{name}:/data"], resources=SMALL)
        tree = factories.make_ensemble({"hello": service}, metadata={"name": name})
        deployment = factories.submit_ensemble(node, owner, tree)
        deployment_advance(deployment.pk)
        deployment.allocations.update(status="running", execution_id=f"x-{name}")
        allocation = Allocation.objects.get(deployment=deployment)
        volume = record_volume_mount(
            node, owner=owner, folder=name, name=name, now=now, allocation_id=allocation.pk
        )
        names = {"names": [f"{name}:1"], "label": f"{name}:1", "image_id": f"sha256:{owner.pk:064x}"}
        image = Image.objects.create(node=node, owner=owner, brought=True, **names)
        array = add_array(1, node=node, owner=owner)
        Array.objects.filter(pk=array.pk).update(name=f"{name}-sweep")
        self.ask(
            owner,
            "/dms/node/deployment/schedule/set",
            Ensemble=SMALL_JOB,
            When="@daily",
            Name=f"{name}-daily",
        )
        self.ask(owner, "/dms/node/deployment/secret/set", Name=name, Secret="value")
        keys = {
            "schedules": Schedule.objects.get(owner=owner).pk,
            "volumes": str(volume.pk),
            "images": str(image.pk),
            "secrets": str(Secret.objects.get(owner=owner).pk),
            "events": str(DeploymentEvent.objects.filter(deployment=deployment).latest("pk").pk),
            "versions": str(deployment.version_id),
            "open": ensure_web_address(allocation, 1).name,
        }
        return Belongings(
            owner, name, deployment, AccessScene(deployment, str(node.pk), array=array.pk, keys=keys)
        )

    def _add_other_sites(self) -> None:
        guest_site = ensure_peer_identity(Sender().did, lambda did: f"{MARK}-site")
        Peer.objects.create(did=guest_site.did, name=guest_site.name)
        orchestrator = FakeOrchestrator(guest_site, self.node, SMALL_JOB)
        orchestrator.hold("work")
        job = orchestrator.job
        keys = dict.fromkeys(self.own.scene.keys, "0")
        keys |= {"events": str(job.events.latest("pk").pk), "versions": str(job.version_id)}
        scene = AccessScene(job, str(self.node.pk), keys=keys)
        self.others.append(Belongings(guest_site, job.name, job, scene))
        partner = ensure_peer_identity(Sender().did, lambda did: f"{MARK}-partner")
        self.partner = Peer.objects.create(did=partner.did, name=partner.name)
        Node.known.create(identity=partner, name=f"{MARK}-machine", peer_id="there", site=partner.did)

    def send(self, probe: Probe, client: Client | None = None) -> Any:
        """Return the response to a request, by default of the guest."""
        client = client or (self.program if probe.path.startswith("/api/") else self.browser)
        cookies = copy.deepcopy(client.cookies)
        options = {"content_type": "application/json"} if probe.json else {}
        response = getattr(client, probe.method.lower())(probe.path, probe.body, **options)
        if response.status_code == 302 and not probe.path.startswith("/log"):
            # The next page shows the message of a refused form.
            response.following = client.get(response["Location"]).text
        client.cookies = cookies
        return response

    def try_out(self, probe: Probe, client: Client | None = None) -> Any:
        """Send a request, and take back what it has changed."""
        with roll_back_changes():
            return self.send(probe, client)

    def find_leak(self, probe: Probe, response: Any) -> str:
        """Return the part of a response that tells of somebody else; the request's own words do not count."""
        text = f"{read_text(response)} {response.headers} {getattr(response, 'following', '')}"
        sent = f"{probe.path} {probe.body}"
        for word in sorted(set(re.findall(r"[A-Za-z0-9-]{8,}", sent)), key=len, reverse=True):
            text = text.replace(word, "")
        match = self._secret.search(text)
        return text[max(0, match.start() - 120) : match.end() + 60] if match else ""


def read_text(response: Any) -> str:
    """Return the content of a response, but not of a download, whose thread cannot see the test's rows."""
    if getattr(response, "is_async", False):
        return ""
    return b"".join(response).decode(errors="replace")


def iter_route_probes(things: Belongings) -> Iterator[tuple[str, Probe]]:
    """Yield a request for each method of each route, with the ids of this work."""
    for key, (method, _) in list_routes().items():
        route = key.removeprefix(f"{method}:")
        path = build_path(replace(things.scene, invitation="nothing"), route).replace(
            "/alice/", f"/{things.owner.name}/"
        )
        is_rest = route.startswith("api/") and method != "GET"
        selection = (
            {} if is_rest or method == "GET" else dict.fromkeys(("id", "deployment"), things.deployment.pk)
        )
        yield key, Probe(method, path, selection, names="<" in route, json=is_rest)


def iter_behavior_probes(things: Belongings) -> Iterator[tuple[str, Probe]]:
    """Yield a request for each behavior, with the ids of this work in the fields that it declares."""
    key, allocation = things.deployment.pk, things.deployment.allocations.get().pk
    values = {"ID": key, "EnsembleID": key, "Deployment": key, "AllocName": allocation}
    values |= {"Name": things.name, "Owner": things.owner.name}
    required = {"Port": 1, "Files": "look", "Ensemble": SMALL_JOB, "Service": "hello", "Secret": "x"}
    required |= {"Replicas": {"hello": 2}, "Limits": {"RAMBytes": 1 << 30}}
    for entry in REGISTRY:
        fields = {field.alias or name: field for name, field in entry.request.model_fields.items()}
        body: dict[str, Any] = {name: value for name, value in values.items() if name in fields}
        body |= {name: required[name] for name in required.keys() & fields if fields[name].is_required()}
        for kind, other_key in (("volume", "volumes"), ("schedule", "schedules"), ("array", "")):
            if "ID" in fields and f"/{kind}" in entry.path:
                found = things.scene.keys.get(other_key, "0") if other_key else things.scene.array
                body["ID"] = int(found) if kind == "volume" else found
        yield entry.path, Probe("POST", f"/api/v1{entry.path}", body, names=bool(body), json=True)


def iter_name_probes(things: Belongings, fields: tuple[str, ...], name: str) -> Iterator[tuple[str, Probe]]:
    """Yield the requests of the behaviors that have one of these fields, with `name` in it."""
    for path, probe in iter_behavior_probes(things):
        declared = {field.alias for field in REGISTRY.entries[path].request.model_fields.values()}
        for field in declared.intersection(fields):
            yield f"{path} {field}", replace(probe, body=probe.body | {field: name})
