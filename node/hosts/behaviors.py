"""Behaviors that list the hosts, and hand the lead over."""

from datetime import datetime

from pydantic import Field

from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.hosts.selectors import compute_risks_by_host, is_host_present, list_hosts
from node.hosts.services import hand_over_leadership
from node.models import Leadership
from node.workers.selectors import compute_node_state


class HostsRequest(Message):
    """Asks for the hosts."""


class HostRisk(Message):
    """A reason why the site would not outlive the loss of a host."""

    text: str = Field(alias="Text")
    hint: str = Field(alias="Hint", description="The remedy.")


class HostItem(Message):
    """A machine that has the site's keys."""

    name: str = Field(alias="Name")
    node_id: str = Field(alias="NodeID")
    url: str = Field(alias="URL", description="The site answers there while this host leads.")
    state: str = Field(alias="State")
    present: bool = Field(alias="Present", description="Its worker runs, so it can take over.")
    leads: bool = Field(alias="Leads")
    risks: list[HostRisk] = Field(alias="Risks", description="Empty if the site would survive its loss.")


class HostsResponse(Message):
    """The hosts. A site that has never invited a second one lists none."""

    hosts: list[HostItem] = Field(alias="Hosts")
    since: datetime | None = Field(None, alias="Since", description="The leader has led since then.")


class HandOverRequest(Message):
    """The host that is to lead."""

    to: str = Field("", alias="To", max_length=64, description="Its name. Empty: any other host that runs.")


class HandOverResponse(Message):
    """The host that leads in a few seconds. The site does not answer meanwhile."""

    name: str = Field(alias="Name")
    url: str = Field(alias="URL")


@behavior("/dms/node/hosts/list", request=HostsRequest, response=HostsResponse)
def hosts_list(call: Call, request: HostsRequest) -> HostsResponse:
    """List the hosts: which one leads, and whether the site would survive the loss of each."""
    leadership = Leadership.objects.first()
    if leadership is None:
        return HostsResponse(hosts=[])
    site_hosts = list_hosts()
    risks = compute_risks_by_host(site_hosts, call.now)
    items = [
        HostItem(
            name=host.node.name,
            node_id=str(host.pk),
            url=host.url,
            state=compute_node_state(host.node, call.now),
            present=is_host_present(host, call.now),
            leads=host.node.peer_id == leadership.holder and leadership.term > 0,
            risks=[HostRisk(text=risk.text, hint=risk.hint) for risk in risks[host.node.name]],
        )
        for host in site_hosts
    ]
    return HostsResponse(hosts=items, since=leadership.since)


@behavior(
    "/dms/node/hosts/lead",
    request=HandOverRequest,
    response=HandOverResponse,
    changes=True,
    audit="hand the lead over[ to {To}]",
)
def hosts_lead(call: Call, request: HandOverRequest) -> HandOverResponse:
    """Let another host lead the site. Workloads keep running."""
    node = hand_over_leadership(call, request.to)
    return HandOverResponse(name=node.name, url=node.host.url)
