"""Behaviors that report on a node: hello, status, metrics."""

from typing import Any, TypedDict, cast

from pydantic import BaseModel, ConfigDict, Field

from capabilities.rules.gojson import INT64_MAX
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from capabilities.token.rules.token_format import TokenListDocument
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.actors.rules.shapes import Shaped
from node.machines.rules.resources import ResourcesDocument
from node.machines.services.hardware import load_hardware_facts
from node.machines.services.ledger import ledger
from node.models import Node, Onboarding
from node.outside import OUTSIDE, Interface
from node.p2p.admission import HELLO, STATUS
from node.peers.rules.addresses import RecordDocument
from node.peers.rules.endpoint import ADDRESS_MAX_LENGTH
from node.peers.services.hello import handle_incoming_hello
from node.peers.services.peers import list_own_addresses
from node.profile.services import Located, describe_location_source, place_of
from node.status.metrics import render_prometheus_metrics


class DidDocument(BaseModel):
    """A DID in the form of the original's messages."""

    uri: str


class HelloRequest(Message):
    """Empty, as nodes of the original send it, or the sender's clock, address record and known revocations."""

    time: int | None = Field(
        None, alias="Time", ge=0, le=INT64_MAX, description="The sender's clock, in ns since 1970."
    )
    record: dict[str, Any] | None = Field(
        None, alias="Record", description="The sender's signed address record."
    )
    since: int = Field(
        0,
        alias="Since",
        ge=0,
        le=INT64_MAX,
        description="Cursor of the revocations that the sender has seen.",
    )
    version: str = Field("", alias="Version", max_length=32, description="Version of the sender.")
    endpoint: str | None = Field(
        None,
        alias="Endpoint",
        max_length=ADDRESS_MAX_LENGTH,
        description="The address of the sender's iroh endpoint; empty if the sender has turned it off.",
    )


class HelloResponse(Message):
    """The DID of the answering node. The other fields are for a site that has sent its clock."""

    did: DidDocument = Field(alias="DID")
    time: int | None = Field(None, alias="Time", description="Clock of the answering site, in ns since 1970.")
    version: str | None = Field(None, alias="Version", description="Version of the answering site.")
    clock: str | None = Field(None, alias="Clock", description="A warning when the clocks differ too much.")
    record: Shaped[RecordDocument] | None = Field(
        None, alias="Record", description="Signed address record of the answering site."
    )
    endpoint: str | None = Field(
        None,
        alias="Endpoint",
        description="The address of the answering site's iroh endpoint; empty if it is off.",
    )
    revocations: Shaped[TokenListDocument] | None = Field(
        None, alias="Revocations", description="Revocations since the cursor, as a token list."
    )
    cursor: int | None = Field(None, alias="Cursor", description="Value of Since for the next hello.")
    given: Shaped[TokenListDocument] | None = Field(
        None, alias="Given", description="Capabilities of the sender on this site, as a token list."
    )
    more: bool | None = Field(
        None, alias="More", description="Whether there are more revocations: ask again at once."
    )


class StatusResponse(Message):
    """Whether the node works, and what it offers. No configuration, no names, no addresses."""

    status: str = Field(alias="Status", description="OK or ERROR.")
    resources: Shaped[ResourcesDocument] | None = Field(
        default=None, alias="Resources", description="The free part of the onboarded resources."
    )


def _build_hello_response(call: Call, request: HelloRequest) -> HelloResponse:
    did = DidDocument(uri=call.node.identity.did)
    if request.time is None or call.source != "peer":
        return HelloResponse(did=did)
    fields = handle_incoming_hello(
        call.invoker, request.time, request.record, request.since, request.version, request.endpoint
    )
    return HelloResponse(did=did, **fields)


@behavior("/public/hello", request=HelloRequest, response=HelloResponse)
def hello(call: Call, request: HelloRequest) -> HelloResponse:
    """Return the node's DID. Two sites also compare their clocks and exchange revocations and addresses."""
    return _build_hello_response(call, request)


@behavior("/broadcast/hello", request=HelloRequest, response=HelloResponse, topic=HELLO)
def broadcast_hello(call: Call, request: HelloRequest) -> HelloResponse:
    """Answer a broadcast hello in the same way."""
    return _build_hello_response(call, request)


@behavior("/public/status", request=Empty, response=StatusResponse)
def status(call: Call, request: Empty) -> StatusResponse:
    """Return whether this node works, and its free resources."""
    if not Onboarding.objects.filter(node=call.node).exists():
        return StatusResponse(status="OK")
    return StatusResponse(status="OK", resources=ledger(call.node).free.document())


class NodeNetwork(TypedDict):
    """The interfaces of the host node, and the `id` and `listen_addr` of a node in `p2p`."""

    interfaces: list[Interface]
    p2p: dict[str, str]


class NodeConfig(TypedDict):
    """The settings of a node that are no secret."""

    name: str
    version: str
    advertise: list[str]


class StatusLocation(TypedDict, total=False):
    """The place of a node, and how it is known."""

    continent: str
    country: str
    city: str
    located: Located


class NodeStatus(TypedDict):
    """A node. `resources` has its total, and once it is onboarded also onboarded, allocated and free."""

    hostname: str
    did: str
    network: NodeNetwork
    onboarded: bool
    resources: dict[str, ResourcesDocument]
    config: NodeConfig
    location: StatusLocation
    errors: list[str]


class NodeStatusResponse(Message):
    """One field for each node, by peer id: hostname, did, network, onboarded, resources, config (no secrets),
    location, errors."""

    model_config = ConfigDict(extra="allow")
    __pydantic_extra__: dict[str, Shaped[NodeStatus]] = Field(init=False)


@behavior("/dms/node/status", request=Empty, response=NodeStatusResponse)
def node_status(call: Call, request: Empty) -> NodeStatusResponse:
    """Return the identity, addresses, resources and errors of each node of this site."""
    return _build_status_response(call)


@behavior("/broadcast/dms/status", request=Empty, response=NodeStatusResponse, topic=STATUS)
def broadcast_status(call: Call, request: Empty) -> NodeStatusResponse:
    """Answer a broadcast with the status of each node of this site."""
    return _build_status_response(call)


def _build_status_response(call: Call) -> NodeStatusResponse:
    nodes = Node.objects.select_related("identity").order_by("created_at")
    return NodeStatusResponse.model_validate(
        {node.peer_id: _build_node_status(node, call.node) for node in nodes}
    )


def _build_node_status(node: Node, local: Node) -> NodeStatus:
    errors: list[str] = []
    onboarded = Onboarding.objects.filter(node=node).exists()
    resources: dict[str, ResourcesDocument] = {}
    try:
        resources["total"] = load_hardware_facts(node).to_resources().document()
        if onboarded:
            view = ledger(node)
            resources |= {
                "onboarded": view.onboarded.document(),
                "allocated": view.allocated.document(),
                "free": view.free.document(),
            }
    except Refusal as refusal:
        errors.append(refusal.detail)
    addresses: list[str] = []
    try:
        addresses = list_own_addresses()
    except Refusal as refusal:
        errors.append(refusal.detail)
    # Interfaces are read from the machine and not stored, so those of other nodes are unknown here.
    interfaces = OUTSIDE.probe.interfaces() if OUTSIDE.probe is not None and node == local else []
    return {
        "hostname": str(node.hardware.get("hostname", "")),
        "did": node.identity.did,
        "network": {
            "interfaces": interfaces,
            "p2p": {"id": node.peer_id, "listen_addr": ",".join(addresses)},
        },
        "onboarded": onboarded,
        "resources": resources,
        "config": {"name": node.name, "version": get_release_version(), "advertise": addresses},
        "location": cast("StatusLocation", place_of(node)) | {"located": describe_location_source(node)},
        "errors": errors,
    }


class MetricsResponse(Message):
    """Metrics in the text format of Prometheus."""

    text: str = Field(alias="Text")


@behavior("/dms/node/metrics/get", request=Empty, response=MetricsResponse)
def metrics_get(call: Call, request: Empty) -> MetricsResponse:
    """Return the metrics of this node: work, ledger, machine, invocations, tasks."""
    return MetricsResponse(text=render_prometheus_metrics())
