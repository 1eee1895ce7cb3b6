"""`peers`, `invite` and `join`: other sites, and how two sites come to trust each other."""

from __future__ import annotations

import sys
from collections.abc import Iterable

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import EXIT_FAILED, Output, table
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import Cells, lists, says
from dmsweb.cli.common.ways import told
from node.pages.rules.states import get_state_label

peers = verbs(
    "peers",
    help="Show and manage other sites, and the messages that have not reached them.",
)


@verb("list", help="List the sites that this site knows, and whether they answer.", group=peers)
@lists("/dms/node/peers/list", "Peers", paged=True)
def listing(peer: answers.PeerEntry) -> Cells:
    return {
        "name": peer["name"] or peer["did"][-12:],
        "state": get_state_label(peer["state"]),
        "via": peer["via"] + (f" through {peer['relay']}" if peer["relay"] else ""),
        "address": peer["host"],
        "rtt": f"{peer['rtt_ms']:.0f} ms" if peer["rtt_ms"] is not None else "",
        "version": peer["version"],
        "did": peer["did"],
        "": peer["last_error"],
    }


@verb("self", help="Show this site's DID, peer id and addresses.", group=peers)
@says("/dms/node/peers/self")
def own(out: Output, answer: answers.PeerAddrInfoResponse) -> None:
    out.json(answer)


@verb("dht", help="Show the peers in the routing table of the DHT.", group=peers)
@lists("/dms/node/peers/dht", "Peers")
def dht(peer: answers.DhtRow) -> Cells:
    return {"peer id": peer["id"], "addresses": " ".join(peer["addresses"])}


@verb("score", help="Show the gossip score of each connected peer, and what it means.", group=peers)
def score(session: Session) -> None:
    answer = session.call("/dms/node/peers/score")
    lines = [[peer, f"{one['Score']:.1f}", one["Meaning"]] for peer, one in answer["Score"].items()]
    session.show(answer, lambda out: out.table(table(["peer id", "score", "meaning"], lines)))


@verb(
    "connect",
    help="Connect to a site by its https:// address, multiaddr, DID or peer id, and remember it.",
    group=peers,
)
@click.argument("address")
def connect(session: Session, address: str) -> None:
    """Connect to a site. On failure, print the step that failed and exit with code 1."""
    answer = session.call("/dms/node/peers/connect", {"Address": address})
    session.show(answer, lambda out: _connected(out, answer))
    if answer["Status"] != "CONNECTED":
        session.exit(EXIT_FAILED)


def _connected(out: Output, answer: answers.ConnectResponse) -> None:
    if answer["Status"] == "CONNECTED":
        out.line(f"connected to {answer['DID']}, {answer['RTT']} ms")
        return
    out.log(f"dms: failed at the step {answer['Step']}: {answer['Error']}")
    if answer.get("Hint"):
        out.log(answer["Hint"])


@verb("ping", help="Measure how long a site takes to answer, and compare the clocks.", group=peers)
@click.argument("site")
def ping(session: Session, site: str) -> None:
    """Send a hello to a site. Exit with code 1 if it does not answer."""
    answer = session.call("/dms/node/peers/ping", {"Host": site})
    session.show(answer, lambda out: _pinged(out, answer))
    if answer.get("Error"):
        session.exit(EXIT_FAILED)


def _pinged(out: Output, answer: answers.PingResponse) -> None:
    if answer.get("Error"):
        out.log(f"dms: {answer['Error']}")
        return
    out.line(f"{answer.get('RTTMilliseconds', answer['RTT'])} ms")
    if answer.get("Clock"):
        out.line(answer["Clock"])


@verb("block", help="Refuse a site's messages, and send it none.", group=peers)
@click.argument("did")
@click.option("--reason", default="", help="Shown to the site when its messages are refused.")
@says("/dms/node/peers/block", DID="did", Reason="reason")
def block(out: Output, answer: answers.BlockResponse) -> None:
    told(out, f"blocked {answer['DID']}", answer.get("Ways", ()))


@verb("unblock", help="Unblock a site; it gets its earlier rights back.", group=peers)
@click.argument("did")
@says("/dms/node/peers/unblock", DID="did")
def unblock(answer: answers.BlockResponse) -> str:
    return f"unblocked {answer['DID']}"


@verb("outgoing", help="List messages to other sites that have not arrived.", group=peers)
@click.option("--undelivered", is_flag=True, help="List only messages that the site no longer tries to send.")
def outgoing(session: Session, undelivered: bool) -> None:
    answer = session.call("/dms/node/peers/outgoing", {"State": "undelivered" if undelivered else ""})
    lines = [
        [str(one["id"]), one["name"] or one["did"][-12:], get_state_label(one["state"]), one["behavior"]]
        + [one["since"][:16], str(one["tries"]), one["why"]]
        for one in answer["Messages"]
    ]
    headers = ["id", "to", "state", "behavior", "since", "tries", "why"]
    session.show(answer, lambda out: out.table(table(headers, lines)))


@verb("resend", help="Send an undelivered message again.", group=peers)
@click.argument("number", type=int)
@says("/dms/node/peers/outgoing/again", ID="number")
def resend(number: int) -> str:
    return f"message {number} is on its way again"


@verb("discard", help="Delete an undelivered message; it is never sent.", group=peers)
@click.argument("number", type=int)
@says("/dms/node/peers/outgoing/discard", ID="number")
def discard(number: int) -> str:
    return f"message {number} is discarded"


@verb("end", help="End the agreement with a site. It stays out until it is invited again.", group=peers)
@click.argument("did")
@says("/dms/node/peers/end", DID="did")
def end(out: Output, answer: answers.PeerEndResponse) -> None:
    out.line(f"ended the agreement with {answer['DID']}; {answer['Revoked']} token(s) revoked")
    out.log("the site stays out until it is invited again; its jobs here are stopped")


@verb("invite", help="Create a link with which another site joins this one.")
@click.option(
    "--pool", is_flag=True, help="Pool the machines: each site can run its deployments on those of the other."
)
@click.option(
    "--can", multiple=True, metavar="PATH", help="Capability that the other site gets here. May be repeated."
)
@click.option(
    "--want", multiple=True, metavar="PATH", help="Capability that this site gets there. May be repeated."
)
@click.option(
    "--days",
    type=click.FloatRange(0, 365, min_open=True),
    default=7.0,
    show_default=True,
    help="Days for which the link is valid.",
)
@click.option(
    "--member-days",
    type=click.FloatRange(0, 3650, min_open=True),
    default=365.0,
    show_default=True,
    help="Days for which both sites keep their capabilities.",
)
@click.option("--note", default="", help="Note that says who the link is for.")
@click.option(
    "--worker", is_flag=True, help="Invite a machine as a worker node of this site, not another site."
)
@click.option(
    "--host", is_flag=True, help="Invite a machine that can also run the site, when this one is lost."
)
@click.option("--node", default="", metavar="NAME", help="With --worker or --host: name of the node.")
def invite(
    session: Session,
    pool: bool,
    can: tuple[str, ...],
    want: tuple[str, ...],
    days: float,
    member_days: float,
    note: str,
    worker: bool,
    host: bool,
    node: str,
) -> None:
    """Print the link and the capabilities that it gives; with --worker, the command for the other machine."""
    if worker or host:
        # A site of an earlier release refuses a member that it does not know.
        invited = session.call("/dms/node/workers/invite", {"Node": node, **({"Host": True} if host else {})})
        if host:
            from dmsweb.cli.node.hosts import leader_await

            leader_await(session.client)  # the first invitation starts the site again
        session.show(invited, lambda out: _invited_worker(out, invited))
        return
    if node:
        raise click.UsageError("--node needs --worker or --host")
    pooled = ["/dms/deployment"] if pool else []
    request = {
        "Can": [*can, *pooled],
        "Want": [*want, *pooled],
        "Days": days,
        "MemberDays": member_days,
        "Note": note,
    }
    answer = session.call("/dms/node/peers/invite", request)
    session.show(answer, lambda out: _invited(out, answer))


def _invited_worker(out: Output, answer: answers.WorkerInviteResponse) -> None:
    out.line(answer["Command"])
    out.log(
        f"\nThe command works once, on one machine, until {answer['ExpiresAt'][:16]}. "
        f"The machine needs a checkout of release {answer['Release']}."
    )
    out.log(
        "Whoever uses it gets access to the site's database and broker, and can do everything that the site can."
    )
    for text in answer["Warnings"]:
        out.log(f"note: {text}")


def _invited(out: Output, answer: answers.PeersInviteResponse) -> None:
    out.line(answer["Link"])
    out.log(
        f"\nThe link works for one site until {answer['ExpiresAt'][:16]}; whoever has it can join. At that site, run:"
    )
    out.log(f"  {DMS} join LINK")
    _both(out, "the other site", "this site", answer)
    for text in answer.get("Warnings", ()):
        out.log(f"note: {text}")


def _both(
    out: Output, they: str, we: str, answer: answers.PeersInviteResponse | answers.PreviewResponse
) -> None:
    _gets(out, f"what {they} may do here:", answer["They"])
    _gets(out, f"what {we} may do there:", answer["We"])
    out.log(f"valid until {answer['Until'][:16]}; neither site becomes a root of the other")


def _gets(out: Output, title: str, given: Iterable[answers.Given]) -> None:
    out.log(title)
    for one in given:
        out.log(f"  - {one['words']} ({one['path']})")


@verb("join", help="Join the site that created a link.")
@click.argument("link")
@click.option("--yes", is_flag=True, help="Agree without a question to what each site may do.")
def join(session: Session, link: str, yes: bool) -> None:
    """Show what each site may do at the other, and join if the user agrees."""
    shown = session.call("/dms/node/peers/join/preview", {"Link": link})
    if not session.json or not yes:
        session.output.log(
            f"{shown['Name']} ({shown['DID']}) at {', '.join(shown['Addresses'])} invites this site."
        )
        _both(session.output, shown["Name"] or "the other site", "this site", shown)
    if not yes and not (sys.stdin.isatty() and click.confirm("Join?", err=True)):
        raise Refusal(
            "consent_needed",
            "joining needs your consent; nothing has been changed",
            hint=f"{DMS} join LINK --yes agrees",
            **shown,
        )
    answer = session.call("/dms/node/peers/join", {"Link": link})
    session.show(answer, lambda out: _joined(out, answer))


def _joined(out: Output, answer: answers.JoinResponse) -> None:
    out.line(f"joined {answer['Name']} ({answer['DID']})")
    if answer.get("Clock"):
        out.log(f"{answer['Clock']}: set the clocks")
