"""A site for generated requests: a row of every kind, and no way out of the process."""

import io
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, NoReturn

import pytest
from asgiref.sync import async_to_sync
from django.utils import timezone

from capabilities.models import AuditEntry, Token
from capabilities.rules.refusal import Refusal
from deployments import models as work
from deployments import worker_interfaces
from deployments.browse import services as browsing
from deployments.engine.advance import deployment_advance
from dmsweb.accounts.token.services import create_api_token
from node import models as machine
from node import outside as node_outside
from node.actors.invocation import invoke
from node.logger import services as logging_settings
from node.peers.rules.delivery import Unreachable
from node.volumes.services import record_volume_mount
from tests.support.deployments import factories
from tests.support.node.hardware import FixedProbe
from tests.support.node.messaging import Sender
from tests.support.web.people import People
from workers.uploads.store import BundleStore


class Nobody:
    """The transports and the network: no other site answers."""

    def _unreachable(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise Unreachable("connect", "nobody answers in this test", lasting=True)

    send_envelope = handle = publish = gather = query_host = _unreachable


class Probe(FixedProbe):
    """A machine without a network."""

    def interfaces(self) -> list[dict[str, Any]]:
        return []


class Logs:
    """Every log has one line."""

    def read(self, *args: Any, **kwargs: Any) -> Iterator[bytes]:
        yield b"one\n"

    def part(self, *args: Any, **kwargs: Any) -> worker_interfaces.LogChunk:
        return worker_interfaces.LogChunk([], end=True)

    def attempts(self, allocation_id: str) -> list[int]:
        return [1]

    def write(self, allocation_id: str) -> str:
        return "/logs"


class Files(io.BytesIO):
    """Work on files that always finds a file of two bytes."""

    def open(self, *args: Any) -> Files:
        return Files(b'{"name": "a", "type": "file", "bytes": 2, "size": 2, "changed": 0}\nab')

    open_volume = open

    def read(self, size: Any = -1) -> Any:
        return ("stdout", data) if (data := super().read()) else None

    def write(self, data: Any) -> int:
        return len(data)

    def close_input(self) -> None:
        """Nothing reads it."""

    def wait(self) -> int:
        return 0

    def runs(self, allocation_id: str) -> bool:
        return True


def _no_repository(did: str, named: Any) -> NoReturn:
    raise Refusal("repository_unreachable", "no repository answers in this test", status=502)


@contextmanager
def block_outside_access(folder: Path) -> Iterator[None]:
    """Replace every port to the outside. Whatever still looks up a name, connects or starts a program is stopped, and
    fails the test. Workers are woken after a commit, and these tests never commit."""
    tried: list[object] = []

    def stopped(*args: Any, **kwargs: Any) -> NoReturn:
        tried.append(args)
        raise OSError("this test has no outside")

    with pytest.MonkeyPatch.context() as patch:
        fakes = (
            node_outside.ExternalInterfaces(
                probe=Probe(),
                transports=dict.fromkeys(node_outside.OUTSIDE.transports, Nobody()),
                network=Nobody(),
                repository_open=lambda location: "0" * 64,
            ),
            worker_interfaces.WorkerInterfaces(
                logs=Logs(),
                terminals=Files(),
                container_name=worker_interfaces.WORKER_INTERFACES.container_name,
                files=lambda did: BundleStore.for_owner(folder, did),
                repository=_no_repository,
            ),
        )
        for interfaces, fake in zip(
            (node_outside.OUTSIDE, worker_interfaces.WORKER_INTERFACES), fakes, strict=True
        ):
            for name, value in vars(fake).items():
                patch.setattr(interfaces, name, value)
        # It would start the threads that send log lines and traces.
        patch.setattr(logging_settings, "apply_logger_config", lambda config: None)
        # The thread of a download records its end, and would wait for the transaction of the test.
        patch.setattr(browsing, "close_exec_session", lambda *args, **kwargs: None)
        for owner, names in (
            (socket.socket, ("connect", "connect_ex", "sendto")),
            (socket, ("getaddrinfo", "gethostbyname", "gethostbyaddr")),
            (subprocess.Popen, ("__init__",)),
            (os, ("fork", "posix_spawn", "system")),
        ):
            for name in names:
                patch.setattr(owner, name, stopped)
        yield
    assert tried == [], "a request went past the ports"


def read_body(answer: Any) -> bytes:
    """Return the body of an answer, also of one that streams."""

    async def read() -> bytes:
        return b"".join([chunk async for chunk in answer])

    return async_to_sync(read)() if answer.streaming else answer.content


@dataclass(frozen=True)
class Rows:
    """The administrator's token, the key of a row of each resource, and values for members that name something."""

    token: str
    keys: dict[str, str]
    values: dict[str, Any]

    def members(self, path: str) -> dict[str, Any]:
        """Return the values for the members of an operation, by their names in lower case without underscores."""
        found = dict(self.values)
        for word, values in NAMED.items():
            if word in path:
                found |= values
        if "/volume/" in path:
            found["id"] = int(self.keys["volumes"])
        return found


# Members that mean something else in the operations with this word in their path.
NAMED: dict[str, dict[str, Any]] = {
    "/array": {"id": "going", "indices": "0-2"},
    "/array/delete": {"id": "over"},
    "/schedule": {"id": "nightly", "name": "", "when": "@daily", "timezone": "UTC"},
    "/user/": {"name": "bob"},
    "/user/add": {"name": "dora"},
    "/people": {"name": "dora"},
    "/role/": {"name": "own"},
    "/team/": {"name": "lab/team"},
    "/team/new": {"name": "lab/second"},
    "/organisation/": {"name": "lab"},
    "/organisation/new": {"name": "second"},
    "/queue/": {"name": "bob"},
    "/cap/": {"id": 1},
    "/invit": {"id": 1},
    "/outgoing/": {"id": 1},
    "/notice/": {"id": 1, "name": "hook", "secreturl": "http://127.0.0.1:9/"},
    "/notice/channel/add": {"name": "second"},
}
TASK = factories.make_ensemble({"hello": factories.make_allocation()})


def create_rows_of_every_kind(people: People) -> Rows:
    """Give the administrator a running and an ended deployment, and the site a row for every list."""
    alice, node, now = people.identity("alice"), people.node, timezone.now()
    later, other = now + timedelta(hours=1), Sender().did
    for path, payload in (
        ("/dms/organisation/new", {"Name": "lab"}),
        ("/dms/team/new", {"Name": "lab/team"}),
        ("/dms/organisation/member", {"Organisation": "lab", "User": "bob"}),
        ("/dms/role/set", {"Name": "own", "Capabilities": ["/public"]}),
        ("/dms/notice/channel/add", {"Name": "hook", "SecretURL": "http://127.0.0.1:9/"}),
        ("/dms/notice/channel/test", {"Name": "hook"}),
        ("/dms/node/deployment/secret/set", {"Name": "data", "Secret": "value"}),
    ):
        invoke(identity=alice, path=path, payload=payload, source="rest")
    service = factories.make_allocation("service", volumes=["data:/data"])
    running = factories.submit_ensemble(
        node, alice, factories.make_ensemble({"hello": service}, metadata={"name": "web"})
    )
    deployment_advance(running.pk)
    work.Deployment.objects.update(status="Running", running_at=now)
    work.Allocation.objects.update(status="running", execution_id="x-1", started_at=now)
    allocation = work.Allocation.objects.get()
    ended = people.deploy("alice", status="Completed", completed_at=now)
    record_volume_mount(node, owner=alice, folder="f", name="data", now=now, allocation_id=allocation.pk)
    peer = machine.Peer.objects.create(did=other, name="other", via="hello", addresses=["http://127.0.0.1:9"])
    work.AllocationSample.objects.create(allocation=allocation)
    work.AllocationTombstone.objects.create(allocation_id="gone", owner_did=alice.did, created_at=now)
    work.ExecSession.objects.create(allocation=allocation, owner=alice, command=["ls"], expires_at=later)
    work.Part.objects.create(deployment=ended, site=other, epoch=1)
    work.Job.objects.create(deployment=ended, site=other, epoch=1, committed_until=later, lease_s=60)
    machine.Image.objects.create(
        node=node, owner=alice, names=["data:latest"], label="data:latest", brought=True
    )
    machine.UsageSample.objects.create(node=node, cpu_percent=1, ram_used_bytes=1, disk_used_bytes=1)
    machine.BenchmarkRun.objects.create(node=node, status="failed")
    machine.ForeignContainer.objects.create(
        node=node, executor="docker", container_id="c", name="c", state="exited"
    )
    machine.NodeEvent.objects.create(node=node, kind="note", text="a line")
    machine.PortReservation.objects.create(node=node, port=20_000, allocation_id=allocation.pk)
    machine.PeerEvent.objects.create(peer=peer, kind=machine.PeerEvent.Kind.values[0])
    machine.Outgoing.objects.create(
        peer=peer, key="k", behavior="/public/hello", payload={}, expires_at=later
    )
    machine.Invitation.objects.create(created_by=alice, expires_at=later, member_until=later)
    machine.NetworkHost.objects.get_or_create(pk=1)
    received = work.BidRequest.objects.create(site=other, request={})
    work.Bid.objects.create(request=received, node=node, ensemble_node="n", verdict="won")
    work.Transfer.objects.create(owner=alice, source=machine.Volume.objects.get(), target=node, name="copy")
    for name, state in (("going", "running"), ("over", "failed")):
        array = {"Ensemble": TASK, "Indices": "0-2", "Name": name}
        invoke(identity=alice, path="/dms/node/deployment/array/new", payload=array, source="rest")
        work.Array.objects.filter(name=name).update(state=state)
    nightly = {"Ensemble": TASK, "When": "@daily", "Name": "nightly"}
    invoke(identity=alice, path="/dms/node/deployment/schedule/set", payload=nightly, source="rest")
    work.ScheduleRun.objects.create(schedule=work.Schedule.objects.get(), due_at=now, state="skipped")
    dataset = work.Dataset.objects.create(owner=alice, name="scans", last_number=1)
    work.DatasetVersion.objects.create(dataset=dataset, number=1, state="ready", digest="0" * 64)
    kinds = {
        "datasets": work.DatasetVersion,
        "transfers": work.Transfer,
        "versions": work.Version,
        "events": work.DeploymentEvent,
        "bid-requests": work.BidRequest,
        "bids": work.Bid,
        "shares": work.Part,
        "jobs": work.Job,
        "tombstones": work.AllocationTombstone,
        "exec-sessions": work.ExecSession,
        "secrets": work.Secret,
        "nodes": machine.Node,
        "volumes": machine.Volume,
        "images": machine.Image,
        "node-events": machine.NodeEvent,
        "ports": machine.PortReservation,
        "peer-events": machine.PeerEvent,
        "outgoing": machine.Outgoing,
        "invitations": machine.Invitation,
        "network-hosts": machine.NetworkHost,
        "grants": Token,
        "audit": AuditEntry,
    }
    keys = {name: str(kind.objects.earliest("pk").pk) for name, kind in kinds.items()}
    keys |= {"deployments": running.pk, "dms": running.pk, "ended": ended.pk, "peers": other, "people": "bob"}
    keys |= {"allocations": allocation.pk, "reservations": allocation.pk}
    keys |= {
        "arrays": work.Array.objects.get(name="going").pk,
        "schedules": work.Schedule.objects.get().pk,
        "machines": node.peer_id,
    }
    keys["tokens"] = create_api_token(people.alice, "spare")[:15]
    values: dict[str, Any] = dict.fromkeys(("id", "ensembleid", "deployment"), running.pk)
    values |= dict.fromkeys(("did", "subject", "who", "dest", "host"), other)
    values |= {"allocname": allocation.pk, "executionid": allocation.pk, "allocationname": "hello"}
    values |= {
        "name": "data",
        "node": node.name,
        "owner": "alice",
        "user": "bob",
        "identity": "bob",
        "to": "bob",
    }
    values |= {"team": "lab/team", "organisation": "lab", "role": "viewer", "ensemble": TASK, "epoch": 0}
    values |= {"capabilities": ["/public"], "can": "/public", "secret": "value", "key": keys["tokens"]}
    return Rows(create_api_token(people.alice, "generated"), keys, values)
