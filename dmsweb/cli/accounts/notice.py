"""`notice`: lists a person's notices, and manages the channels through which they arrive."""

from __future__ import annotations

import sys
import time
from typing import Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, Output, moment, table
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import Cells, lists, says
from node.notice.rules.addresses import ADDRESS_MAX
from node.notice.rules.kinds import Kind

TEST_WAIT_S: Final = 60.0
LOOK_S: Final = 0.3

notice = verbs("notice", help="List your notices, and choose what reaches you by mail, webhook or Apprise.")
limit_option = click.option(
    "--limit", default=20, type=click.IntRange(1, 1000), help="Show at most this many."
)


def _kinds(_context: click.Context, _option: click.Parameter, text: str | None) -> list[str] | None:
    if text is None:
        return None
    kinds = text.replace(",", " ").split()
    if unknown := [one for one in kinds if one not in set(Kind)]:
        raise click.BadParameter(f"{unknown[0][:40]!r} is no kind; choose from {', '.join(Kind)}")
    return kinds


kinds_option = click.option(
    "--kinds", callback=_kinds, metavar="KIND,..", help="Take only these kinds, such as failed,restarting."
)


@verb("list", help="List your notices, newest first.", group=notice)
@click.option("--unread", is_flag=True, help="Only those that are not read.")
@limit_option
@says("/dms/notice/list", Unread="unread", Limit="limit")
def listing(out: Output, answer: answers.NoticeListResponse, unread: bool) -> None:
    rows = [
        [
            str(one["ID"]),
            moment(one["CreatedAt"]),
            "" if one["Read"] else "new",
            one["Title"],
            one["Text"],
        ]
        for one in answer["Notices"]
    ]
    if rows:
        out.table(table(["id", "at", "", "notice", "more"], rows))
    out.line(f"{answer['Unread']} unread" if rows else f"no {'unread ' if unread else ''}notices")


@verb("read", help="Mark notices as read; without ids, all of them.", group=notice)
@click.argument("ids", nargs=-1, type=int, metavar="[ID]..")
@says("/dms/notice/read", IDs="ids")
def read(answer: answers.NoticeReadResponse) -> str:
    return f"{answer['Marked']} marked as read"


@verb("channels", help="List your channels, and the kinds of notices that each takes.", group=notice)
@says("/dms/notice/channel/list")
def channels(out: Output, answer: answers.ChannelListResponse) -> None:
    known = answer["Channels"]
    rows = [[one["Name"], one["Way"], one["Shown"] or "-", one["Lacks"] or "on"] for one in known]
    out.table(table(["channel", "way", "address", "state"], rows))
    out.line()
    rows = [
        [kind, label, ", ".join(one["Name"] for one in known if kind in one["Kinds"]) or "-"]
        for kind, label in answer["Kinds"].items()
    ]
    out.table(table(["kind", "when", "goes to"], rows))


@verb(
    "add",
    help="Add a webhook (https://..) or a service of Apprise (ntfy://..). The address comes from standard input, or "
    "from a prompt that does not show it.",
    group=notice,
)
@click.argument("name")
@kinds_option
def add(session: Session, name: str, kinds: list[str] | None) -> None:
    if sys.stdin.isatty():
        address = click.prompt(f"Address of {name}", hide_input=True, err=True)
    else:
        address = sys.stdin.buffer.read(2 * ADDRESS_MAX).decode(errors="replace").strip()
    if not address:
        raise Refusal(
            "invalid_request",
            "standard input has no address",
            hint=f"echo https://example.org/hook | {DMS} notice add NAME",
        )
    answer = session.call("/dms/notice/channel/add", {"Name": name, "SecretURL": address, "Kinds": kinds})

    def people(out: Output) -> None:
        out.line(f"{name} is added; {DMS} notice test {name} tries it")
        _secret(out, answer)

    session.show(answer, people)


def _secret(out: Output, answer: answers.ChannelSecretResponse) -> None:
    if answer["Secret"]:
        out.line(f"its signing secret, which is shown only once: {answer['Secret']}")


@verb("set", help="Choose the kinds that a channel takes, or switch it on or off.", group=notice)
@click.argument("name")
@kinds_option
@click.option("--on/--off", default=None, help="A channel that is off sends nothing.")
def choose(session: Session, name: str, kinds: list[str] | None, on: bool | None) -> None:
    if kinds is None and on is None:
        raise click.UsageError("give --kinds, --on or --off")
    answer = session.call("/dms/notice/channel/set", {"Name": name, "Kinds": kinds, "On": on})

    def people(out: Output) -> None:
        out.line(f"{name} takes {', '.join(answer['Kinds']) or 'nothing'}")
        if answer["Lacks"]:
            out.line(f"it sends nothing: {answer['Lacks']}")

    session.show(answer, people)


@verb("renew", help="Give a webhook a new signing secret. The former one also signs for a day.", group=notice)
@click.argument("name")
@says("/dms/notice/channel/renew", Name="name")
def renew(out: Output, answer: answers.ChannelSecretResponse) -> None:
    _secret(out, answer)


@verb("remove", help="Remove a channel with its deliveries.", group=notice)
@click.argument("name")
@says("/dms/notice/channel/remove", Name="name")
def remove(name: str) -> str:
    return f"{name} is removed"


@verb("test", help="Send a test through a channel, and wait for the outcome.", group=notice)
@click.argument("name")
def try_channel(session: Session, name: str) -> None:
    sent = session.call("/dms/notice/channel/test", {"Name": name})
    until = time.monotonic() + TEST_WAIT_S
    while sent["State"] == "waiting" and time.monotonic() < until:
        time.sleep(LOOK_S)
        newest = session.call("/dms/notice/delivery/list", {"Name": name})["Deliveries"]
        sent = next((one for one in newest if one["ID"] == sent["ID"]), sent)
    said = sent["Answer"] or f"no worker has sent it yet; {DMS} notice log shows the outcome later"
    session.show(sent, f"{sent['State']}: {said}")
    if sent["State"] != "delivered":
        session.exit(EXIT_FAILED if sent["State"] == "failed" else EXIT_TIMED_OUT)


@verb("log", help="List the deliveries of all your channels or of one, newest first.", group=notice)
@click.argument("name", default="")
@limit_option
@lists("/dms/notice/delivery/list", "Deliveries", empty="no deliveries", Name="name", Limit="limit")
def log(one: answers.DeliveryEntry) -> Cells:
    return {
        "id": str(one["ID"]),
        "channel": one["Channel"],
        "notice": one["Title"],
        "state": one["State"],
        "tries": str(one["Tries"]),
        "answer": one["Answer"],
        "next try": moment(one["DueAt"]) if "DueAt" in one else "-",
    }


@verb("again", help="Send a delivery of the log again at once.", group=notice)
@click.argument("number", type=int, metavar="ID")
@says("/dms/notice/delivery/again", ID="number")
def again(answer: answers.DeliveryEntry) -> str:
    return f"it is on its way through {answer['Channel']} again"
