"""Behaviors that drain a node, and that remove one that will not come back."""

from pydantic import Field

from capabilities.rules.refusal import Refusal
from deployments.machines.removal import count_node_work, remove_worker_node, start_node_drain
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message, OnNode
from node.actors.rules.phrases import ConditionalPhrase
from node.machines.services.drain import clear_node_draining
from node.models import Node

NOTICE_MAX_S = 30 * 86_400


class DrainRequest(OnNode):
    """Whether to begin or end the drain. Running work may finish, but `Stop` shuts down deployments with services."""

    drain: bool = Field(True, alias="Drain", description="If false, the node accepts work again.")
    reason: str = Field(
        "", alias="Reason", max_length=200, description="The reason that refused requests are given."
    )
    stop: bool = Field(
        False,
        alias="Stop",
        description="Shut down deployments with services; those with only tasks always finish.",
    )
    move: bool = Field(
        False, alias="Move", description="Move services to other machines, with their volumes."
    )
    notice_s: float | None = Field(
        None,
        alias="NoticeSeconds",
        ge=0,
        le=NOTICE_MAX_S,
        description="As Move, but whatever is still there after this time is stopped, and waits for a place.",
    )


class DrainResponse(Message):
    """The state of the drain."""

    draining: bool = Field(alias="Draining")
    drained: bool = Field(alias="Drained", description="Nothing runs on the node any more.")
    reason: str = Field("", alias="Reason")
    stopping: int = Field(0, alias="Stopping", description="Number of deployments that now shut down.")
    allocations: int = Field(
        0, alias="Allocations", description="Number of allocations that still run on the node."
    )
    deployments: int = Field(0, alias="Deployments", description="Number of their deployments.")


@behavior(
    "/dms/node/drain",
    request=DrainRequest,
    response=DrainResponse,
    changes=True,
    audit=ConditionalPhrase(
        "Drain",
        True,
        "drain [{Node:node}|the node][: {Reason}]",
        "let [{Node:node}|the node] take work again",
    ),
)
def drain(call: Call, request: DrainRequest) -> DrainResponse:
    """Stop a node from accepting new work, or let it accept work again."""
    if request.stop and (request.move or request.notice_s is not None):
        raise Refusal(
            "invalid_request", "Stop excludes Move and NoticeSeconds", hint="services either end or move"
        )
    stopping = 0
    if request.drain:
        stopping = start_node_drain(
            call,
            reason=request.reason.strip(),
            stop=request.stop,
            move=request.move,
            notice_s=request.notice_s,
        )
    else:
        clear_node_draining(call.node, actor=call.invoker.did)
    node = Node.objects.get(pk=call.node.pk)
    allocations, deployments = count_node_work(node)
    return DrainResponse(
        draining=node.draining_at is not None,
        drained=node.drained_at is not None,
        reason=node.drain_reason,
        stopping=stopping,
        allocations=allocations,
        deployments=deployments,
    )


class WorkerEndRequest(OnNode):
    """The worker node to remove."""

    force: bool = Field(
        False,
        alias="Force",
        description="Remove it even if it has work. What may move starts elsewhere; the other deployments fail.",
    )


class WorkerEndResponse(Message):
    """The node that was removed, and the number of allocations that ended with it."""

    node: str = Field(alias="Node")
    allocations: int = Field(alias="Allocations")


@behavior(
    "/dms/node/workers/end",
    request=WorkerEndRequest,
    response=WorkerEndResponse,
    changes=True,
    audit="remove {Node:node} from the site",
)
def workers_end(call: Call, request: WorkerEndRequest) -> WorkerEndResponse:
    """Remove a worker node that is away and will not come back."""
    return WorkerEndResponse(node=call.node.name, allocations=remove_worker_node(call, force=request.force))
