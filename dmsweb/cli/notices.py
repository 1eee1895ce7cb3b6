"""`notice`: lists a person's notices, and manages the channels through which they arrive."""

import sys
import time
from typing import Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.behavior_commands import Cells, call_and_print, call_and_print_table
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, Output, build_table, format_timestamp
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.client import answers
from node.notices.rules import ADDRESS_MAX, Kind

TEST_WAIT_S: Final = 60.0
POLL_S: Final = 0.3

notice = create_command_group(
    "notice", help="List your notices, and choose what reaches you by mail, webhook or Apprise."
)
limit_option = click.option(
    "--limit", default=20, type=click.IntRange(1, 1000), help="Show at most this many."
)


def _parse_kinds(_context: click.Context, _option: click.Parameter, text: str | None) -> list[str] | None:
    if text is None:
        return None
    kinds = text.replace(",", " ").split()
    if unknown := [kind for kind in kinds if kind not in set(Kind)]:
        raise click.BadParameter(f"{unknown[0][:40]!r} is no kind; choose from {', '.join(Kind)}")
    return kinds


kinds_option = click.option(
    "--kinds",
    callback=_parse_kinds,
    metavar="KIND,..",
    help="Take only these kinds, such as failed,restarting.",
)


@cli_command("list", help="List your notices, newest first.", group=notice)
@click.option("--unread", is_flag=True, help="Only those that are not read.")
@limit_option
@call_and_print("/dms/notice/list", Unread="unread", Limit="limit")
def listing(out: Output, answer: answers.NoticeListResponse, unread: bool) -> None:
    rows = [
        [
            str(entry["ID"]),
            format_timestamp(entry["CreatedAt"]),
            "" if entry["Read"] else "new",
            entry["Title"],
            entry["Text"],
        ]
        for entry in answer["Notices"]
    ]
    if rows:
        out.print_table(build_table(["id", "at", "", "notice", "more"], rows))
    out.print_line(f"{answer['Unread']} unread" if rows else f"no {'unread ' if unread else ''}notices")


@cli_command("read", help="Mark notices as read; without ids, all of them.", group=notice)
@click.argument("ids", nargs=-1, type=int, metavar="[ID]..")
@call_and_print("/dms/notice/read", IDs="ids")
def read(answer: answers.NoticeReadResponse) -> str:
    return f"{answer['Marked']} marked as read"


@cli_command("channels", help="List your channels, and the kinds of notices that each takes.", group=notice)
@call_and_print("/dms/notice/channel/list")
def channels(out: Output, answer: answers.ChannelListResponse) -> None:
    entries = answer["Channels"]
    rows = [
        [channel["Name"], channel["Way"], channel["Shown"] or "-", channel["Lacks"] or "on"]
        for channel in entries
    ]
    out.print_table(build_table(["channel", "way", "address", "state"], rows))
    out.print_line()
    rows = [
        [kind, label, ", ".join(channel["Name"] for channel in entries if kind in channel["Kinds"]) or "-"]
        for kind, label in answer["Kinds"].items()
    ]
    out.print_table(build_table(["kind", "when", "goes to"], rows))


@cli_command(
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
            hint=f"echo https://example.org/hook | {DMS} activity notice add NAME",
        )
    response = session.call("/dms/notice/channel/add", {"Name": name, "SecretURL": address, "Kinds": kinds})

    def render(out: Output) -> None:
        out.print_line(f"{name} is added; {DMS} activity notice test {name} tries it")
        _print_signing_secret(out, response)

    session.show(response, render)


def _print_signing_secret(out: Output, response: answers.ChannelSecretResponse) -> None:
    if response["Secret"]:
        out.print_line(f"its signing secret, which is shown only once: {response['Secret']}")


@cli_command("set", help="Choose the kinds that a channel takes, or switch it on or off.", group=notice)
@click.argument("name")
@kinds_option
@click.option("--on/--off", default=None, help="A channel that is off sends nothing.")
def choose(session: Session, name: str, kinds: list[str] | None, on: bool | None) -> None:
    if kinds is None and on is None:
        raise click.UsageError("give --kinds, --on or --off")
    response = session.call("/dms/notice/channel/set", {"Name": name, "Kinds": kinds, "On": on})

    def render(out: Output) -> None:
        out.print_line(f"{name} takes {', '.join(response['Kinds']) or 'nothing'}")
        if response["Lacks"]:
            out.print_line(f"it sends nothing: {response['Lacks']}")

    session.show(response, render)


@cli_command(
    "renew", help="Give a webhook a new signing secret. The former one also signs for a day.", group=notice
)
@click.argument("name")
@call_and_print("/dms/notice/channel/renew", Name="name")
def renew(out: Output, answer: answers.ChannelSecretResponse) -> None:
    _print_signing_secret(out, answer)


@cli_command("remove", help="Remove a channel with its deliveries.", group=notice)
@click.argument("name")
@call_and_print("/dms/notice/channel/remove", Name="name")
def remove(name: str) -> str:
    return f"{name} is removed"


@cli_command("test", help="Send a test through a channel, and wait for the outcome.", group=notice)
@click.argument("name")
def try_channel(session: Session, name: str) -> None:
    sent = session.call("/dms/notice/channel/test", {"Name": name})
    until = time.monotonic() + TEST_WAIT_S
    while sent["State"] == "waiting" and time.monotonic() < until:
        time.sleep(POLL_S)
        newest = session.call("/dms/notice/delivery/list", {"Name": name})["Deliveries"]
        sent = next((delivery for delivery in newest if delivery["ID"] == sent["ID"]), sent)
    outcome = (
        sent["Answer"] or f"no worker has sent it yet; {DMS} activity notice log shows the outcome later"
    )
    session.show(sent, f"{sent['State']}: {outcome}")
    if sent["State"] != "delivered":
        session.exit(EXIT_FAILED if sent["State"] == "failed" else EXIT_TIMED_OUT)


@cli_command("log", help="List the deliveries of all your channels or of one, newest first.", group=notice)
@click.argument("name", default="")
@limit_option
@call_and_print_table(
    "/dms/notice/delivery/list", "Deliveries", empty="no deliveries", Name="name", Limit="limit"
)
def log(delivery: answers.DeliveryEntry) -> Cells:
    return {
        "id": str(delivery["ID"]),
        "channel": delivery["Channel"],
        "notice": delivery["Title"],
        "state": delivery["State"],
        "tries": str(delivery["Tries"]),
        "answer": delivery["Answer"],
        "next try": format_timestamp(delivery["DueAt"]) if "DueAt" in delivery else "-",
    }


@cli_command("again", help="Send a delivery of the log again at once.", group=notice)
@click.argument("number", type=int, metavar="ID")
@call_and_print("/dms/notice/delivery/again", ID="number")
def again(answer: answers.DeliveryEntry) -> str:
    return f"it is on its way through {answer['Channel']} again"
