"""`show`: prints one deployment with its allocations, events and parts on other sites."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING

import click

from capabilities.rules.product import DMS
from deployments.spec.formats.answers import NEVER_HTTP, Doubt, GivenPort, Reason
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import deployment_argument, meant
from dmsweb.pages.wording.rules.terms import in_page_words, without_groups
from node.machine.rules.binding import format_port_binding
from node.machine.rules.quantities import format_byte_size
from node.pages.rules.states import get_deployment_state_label, get_state_label

if TYPE_CHECKING:

    class Everything(answers.DeploymentDetail):
        """A deployment with all that belongs to it."""

        allocations: list[answers.Allocation]
        events: list[answers.Event]
        shares: list[answers.Share]


def state_word(deployment: answers.Deployment) -> str:
    """Return the word for the state of a deployment. Release 0.1 sends no outcome."""
    waits = bool(
        deployment.get("queue_place") or deployment.get("awaits") or deployment.get("waits_for_machine")
    )
    return get_deployment_state_label(
        deployment["status"],
        deployment.get("outcome") or "",
        queued=waits,
        asleep=bool(deployment.get("asleep_at")),
    )


def head_of(deployment: answers.DeploymentDetail) -> str:
    """Return the name, the state and the reason of a deployment, with its id below them."""
    said = f"{deployment['name']}  {state_word(deployment)}  {in_page_words(deployment['reason'])}"
    return f"{said}\n{deployment['id']}"


def sentence(reason: Reason) -> str:
    """Return a reason as one sentence that includes its numbers."""
    text = str(reason.get("message") or reason.get("check", ""))
    needed, available = str(reason.get("needed", "")), str(reason.get("available", ""))
    if not (needed and available) or (needed in text and available in text):
        return text
    return f"{text} ({needed} needed, {available} available)"


def bid_row(bid: answers.Bid) -> dict[str, str]:
    """Return the cost of a bid, the parts of the cost and its reasons as readable text."""
    return {
        "cost": "" if bid["cost"] is None else f"{bid['cost']:.2f}",
        "terms": " ".join(f"{name} {value:.2f}" for name, value in bid["terms"].items()),
        "why": "; ".join(map(sentence, [bid["why"]] if bid["why"] else bid["reasons"])),
    }


def where(allocation: answers.Machine) -> str:
    """Return the node of an allocation, with its site if that is another one and has a different name."""
    node, site = allocation["node"], allocation["site_name"]
    return node if site in ("", node) else f"{node} of {site}"


def round_of(allocation: answers.Allocation) -> str:
    """Return the `~ROUND` that names an instance which does not serve, else an empty text."""
    return (
        "" if allocation.get("current", True) else str(allocation["instance"]).removeprefix(allocation["id"])
    )


def tell_placement(session: Session, warnings: list[Doubt]) -> list[Doubt]:
    """Print and return the site's warnings about the placement. Those about a line of the file were printed before."""
    found = [one for one in warnings if not one["line"]]
    for one in found:
        session.output.log(_warning_line(one))
    return found


def _warning_line(warning: Doubt) -> str:
    return f"warning: {warning['message']}; {warning['hint']}"


def tell_public(session: Session, accepted: answers.NewDeploymentResponse) -> list[answers.PublicPort]:
    """Print and return the publications that a new deployment has taken over from its former version."""
    found = accepted.get("Public") or []
    for one in found:
        session.output.log(_public_line(accepted["EnsembleID"], one))
    return found


def _public_line(key: str, one: answers.PublicPort) -> str:
    return f"public: {one['words']}; {DMS} publish {key[:8]} {one['allocation']} {one['port']} --to login ends that"


def address_lines(session: Session, rows: Iterable[answers.Allocation]) -> list[str]:
    """Return the web addresses of the running services. Each leads through the site's login."""
    pages = {
        (row.get("copy_of") or row["name"].rpartition(".")[2], port): row["deployment_id"]
        for row in rows
        if row["status"] == "running" and row["type"] == "service"
        for port in map(int, row.get("exposed", "").split())
        if port not in NEVER_HTTP
    }
    site = f"{session.client.url}/deployments" if pages else ""
    return [
        f"open {service} in a browser, with your login: {site}/{key[:8]}/open/{service}/{port}/"
        for (service, port), key in pages.items()
    ]


def parts_table(out: Output, parts: list[answers.Share]) -> None:
    """Print which ensemble nodes each other site runs, and the state of each job. Print nothing without any."""
    rows = [
        [
            part["site_name"],
            ", ".join(part["nodes"]),
            str(part["epoch"]),
            get_state_label(part["state"]),
            moment(part["heard_at"]),
            part["trouble"] or str(part["problem"].get("detail", "")),
        ]
        for part in parts
    ]
    if rows:
        out.table(table(["site", "runs", "round", "state", "last heard from", ""], rows))


@verb(
    "show",
    help="Show everything about one deployment, named by its id, the id's first 8 characters, or its name.",
)
@deployment_argument
@click.option("--replaced", is_flag=True, help="Also show the instances that were replaced.")
def show(session: Session, deployment: str, replaced: bool) -> None:
    document = everything(session, meant(session, deployment), replaced=replaced, standbys=True)

    def people(out: Output) -> None:
        out.line(head_of(document))
        if (update := document.get("update")) and update["previous"] != update["version"]:
            course = get_state_label(update["state"])
            out.line(f"update from version {update['previous']} to {update['version']}: {course}")
        elif document.get("version", 1) > 1:
            out.line(f"version {document['version']}; {DMS} history {document['id'][:8]} lists all")
        if document.get("unreached"):
            out.line(f"asked to stop, {', '.join(document['unreached'])} not reached yet")
        if succession := document.get("succession"):
            out.line(succession["words"])
        if document["site"]:
            out.line(f"a job of {document['job_of']}, which orchestrates it ({document['site']})")
        if document["queue_place"]:
            why = f": {document['queue_why']}" if document.get("queue_why") else ""
            out.line(f"waiting: place {document['queue_place']} of {document['queue_length']}{why}")
        # Release 0.1 names no price.
        if price := document.get("price", {}).get("words"):
            out.line(f"price: {price}")
        for one in document.get("public", ()):
            out.line(_public_line(document["id"], one))
        for line in address_lines(session, document["allocations"]):
            out.line(line)
        next_step(out, document["reasons"])
        for warning in document.get("warnings", ()):
            out.line(_warning_line(warning))
        groups = {item["ensemble_node"] for item in document["allocations"]}
        rows = [
            [
                without_groups(item["name"], groups) + round_of(item),
                where(item),
                get_state_label(item.get("standing") or item["status"]),
                # The person who stopped it wants to know that it had no time to end by itself.
                item["progress"] or (item["detail"] if item["reason"] == "killed" else item["reason"]),
                health_of(item),
                item["priv_addr"],
                ports_of(item["ports"]),
            ]
            for item in document["allocations"]
        ]
        if rows:
            out.table(table(["service", "on", "status", "", "health", "address", "ports"], rows))
        if any(item.get("early_ends") for item in document["allocations"]):
            out.line(f"its last log: {DMS} logs {document['id'][:8]} --previous")
        for item in document["allocations"]:
            for note in filter(None, [item.get("awaits"), *item.get("notes", "").splitlines()]):
                out.line(without_groups(f"{item['name']}{round_of(item)}: {note}", groups))
            if size := item.get("kept_bytes"):
                frees = f"{DMS} delete {document['id'][:8]} frees them once the deployment has ended"
                name = without_groups(item["name"], groups)
                out.line(f"{name}: its container keeps {format_byte_size(size)} of files; {frees}")
        parts_table(out, document["shares"])
        out.table(
            table(
                ["when", "event"],
                [
                    [moment(one["at"]), in_page_words(without_groups(one["text"], groups))]
                    for one in document["events"]
                ],
            )
        )

    session.show(document, people)


def everything(
    session: Session, deployment: str, *, replaced: bool = False, standbys: bool = False
) -> Everything:
    """Return a deployment with all its `allocations` (named `node.allocation`), `events` and `shares`."""
    document = session.deployment(deployment)
    asked = {"replaced": True} if replaced else {"standbys": True} if standbys else {}
    allocations = session.pages("/allocations/", deployment=document["id"], ordering="level", **asked)
    for item in allocations:
        item["name"] = f"{item['ensemble_node']}.{item['name']}"
    events = session.pages(f"/deployments/{document['id']}/events/")
    parts = session.pages("/shares/", deployment=document["id"])
    return {**document, "allocations": allocations, "events": events, "shares": parts}


def health_of(item: answers.Allocation) -> str:
    """Return the health of an allocation, with the last answer of its check unless it is healthy."""
    if item["health"] in ("", "healthy"):
        return str(item["health"])
    return f"{item['health']}: {item['health_detail'] or 'not checked yet'}"


def reasons_table(out: Output, reasons: list[Reason]) -> None:
    """Print the failed checks with their numbers and hints. Print nothing without any."""
    if reasons:
        out.table(table(["where", "what", "needed", "available", "what to do"], reason_rows(reasons)))


def next_step(out: Output, reasons: list[Reason]) -> None:
    """Print below the reason of a deployment what to do: a sentence for one failed check, otherwise the table."""
    if len(reasons) == 1 and reasons[0].get("hint"):
        out.line(f"what to do: {in_page_words(reasons[0]['hint'])}")
    else:
        reasons_table(out, reasons)


def reason_rows(reasons: list[Reason]) -> list[list[str]]:
    """Return the failed checks as rows of the table that `reasons_table` prints."""
    rows = []
    for reason in reasons:
        # People have not chosen the names of these ensemble nodes.
        subject = re.sub(r"^(here|node\d+)$", "", reason.get("subject") or reason.get("path", ""))
        where = f"{reason.get('peer', '')} {subject}".strip()
        rows.append(
            [
                where,
                reason.get("message") or reason.get("check", ""),
                *(str(reason.get(name, "")) for name in ("needed", "available", "hint")),
            ]
        )
    return rows


def ports_of(ports: list[GivenPort]) -> str:
    """Return public ports as `PUBLIC->PRIVATE/PROTOCOL`."""
    return ", ".join(
        f"{format_port_binding(port.get('address', ''), port['public'])}->{port['private']}/{port['protocol']}"
        for port in ports
    )
