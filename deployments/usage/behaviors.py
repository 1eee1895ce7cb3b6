"""The behavior that lists who uses and holds which resources."""

from pydantic import Field

from deployments.usage.rules import By, Line, Period, UsageAmounts
from deployments.usage.selectors import list_usage, sum_sleep_savings
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.selectors import node_named


class UsageListRequest(Message):
    """The time, what a line stands for, and whether only one node counts."""

    period: Period = Field(
        Period.NOW, alias="Period", description="`now`, or the last `day`, `week` or `month`."
    )
    by: By = Field(
        By.PERSON,
        alias="By",
        description="The kind of lines; `site`: a line for each site whose work runs here.",
    )
    node: str = Field("", alias="Node", description="Name, id, peer id or DID of a node; empty: all nodes.")
    offset: int = Field(0, alias="Offset", ge=0)
    limit: int = Field(1_000, alias="Limit", ge=1, le=1_000)


class UsageFigures(Message):
    """Resources. With the period `now`, they are amounts; otherwise each is multiplied by the hours."""

    cores: float = Field(alias="Cores", description="Processor time that was used.")
    cores_held: float = Field(alias="CoresHeld", description="Reserved cores.")
    memory: float = Field(alias="MemoryGiB")
    memory_held: float = Field(alias="MemoryHeldGiB")
    disk: float = Field(alias="DiskGiB")
    gpus_held: float = Field(alias="GPUsHeld")


class UsageLine(UsageFigures):
    """The resources that one person, team, deployment, node or site has used and held."""

    id: str = Field(
        alias="ID", description="A person's or site's is the DID; empty for deployments without a team."
    )
    name: str = Field(alias="Name")
    owner: str = Field("", alias="Owner", description="Owner of the deployment.")
    exists: bool = Field(True, alias="Exists", description="False: the deployment is deleted.")


class UsageListResponse(Message):
    """Those who used most processor time first, and the sum of all lines."""

    lines: list[UsageLine] = Field(alias="Lines")
    total: int = Field(alias="Total", description="Number of lines without the limit.")
    sum: UsageFigures = Field(alias="Sum")
    freed: UsageFigures = Field(
        alias="Freed", description="The capacity that sleeping deployments would have held."
    )


@behavior("/dms/node/usage/list", request=UsageListRequest, response=UsageListResponse)
def usage_list(call: Call, request: UsageListRequest) -> UsageListResponse:
    """List who uses and holds which resources, at the moment or over a time."""
    node = node_named(request.node) if request.node else None
    lines = list_usage(call.invoker, request.by, request.period, call.now, node=node)
    return UsageListResponse(
        lines=[_build_usage_line(line) for line in lines[request.offset : request.offset + request.limit]],
        total=len(lines),
        sum=UsageFigures(**sum((line.amounts for line in lines), UsageAmounts()).figures()),
        freed=UsageFigures(**sum_sleep_savings(call.invoker, request.period, call.now, node=node).figures()),
    )


def _build_usage_line(line: Line) -> UsageLine:
    return UsageLine(
        id=line.id, name=line.name, owner=line.owner, exists=line.exists, **line.amounts.figures()
    )
