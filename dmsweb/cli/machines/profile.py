"""`benchmark`, `capability` and `preferences`: what a node offers and accepts."""

import json
import time
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT, Output, build_table
from dmsweb.cli.common.session import Session, build_node_request, cli_command, target_node_option
from dmsweb.client import answers
from node.profile.rules.benchmark import FIGURE_LABELS, format_benchmark_figure
from node.profile.rules.money import RATES_HINT, InvalidSettingError, Rates
from node.profile.rules.preferences import STORED_AS

POLL_S = 0.3
WAIT_S = 120.0


@cli_command("benchmark", help="Measure how fast this machine is, and wait for the figures.")
@click.option("--force", is_flag=True, help="Measure even while work runs.")
@click.option("--last", is_flag=True, help="Show the newest figures without measuring.")
@click.option("--timeout", type=Seconds(0), default=WAIT_S, help="Seconds to wait; then exit code 3.")
@target_node_option
def benchmark(session: Session, force: bool, last: bool, timeout: float, node: str) -> None:
    """Invoke /dms/node/benchmark and follow its status."""
    limit = time.monotonic() + timeout
    if last:
        response = session.call("/dms/node/benchmark/status", build_node_request(node))
    else:
        response = session.call("/dms/node/benchmark", build_node_request(node, {"Force": force}))
    while not last and response["Status"] in ("wanted", "running"):
        if time.monotonic() > limit:
            session.show(response, f"still measuring; {DMS} machines benchmark --last shows the result later")
            session.exit(EXIT_TIMED_OUT)
        time.sleep(POLL_S)
        response = session.call("/dms/node/benchmark/status", build_node_request(node))
    session.show(response, lambda out: _print_benchmark(out, response))
    if response["Status"] == "failed":
        session.exit(EXIT_FAILED)


def _print_benchmark(out: Output, response: answers.BenchmarkResponse) -> None:
    if not response["Results"]:
        out.print_line(f"{response['Status']}{': ' + response['Reason'] if response['Reason'] else ''}")
        return
    rows = [
        [
            FIGURE_LABELS.get(name, name),
            format_benchmark_figure(measurement),
            str(measurement.get("method") or measurement.get("error", "")),
        ]
        for name, measurement in response["Results"].items()
    ]
    out.print_table(build_table(["figure", "value", "method"], rows))
    if not response["Current"]:
        out.print_line("the hardware has changed since this measurement: measure again")


@cli_command(
    "capability", help="Show what this machine offers, with its price, location and benchmark figures."
)
@click.option(
    "--price",
    default=None,
    metavar="PRICE",
    help="Set the price for an hour, such as '0.02 EUR per core, 0.005 EUR per GiB, 0.40 EUR per GPU', '0.50 EUR' or "
    "'free'; '' removes it.",
)
@click.option(
    "--location",
    default=None,
    metavar="CONTINENT[/COUNTRY[/CITY[/LATITUDE,LONGITUDE]]]",
    help="Set the location; '' removes it.",
)
@click.option("--name", default=None, help="Set what people call this machine, on other sites, too.")
@target_node_option
def capability(
    session: Session, price: str | None, location: str | None, name: str | None, node: str
) -> None:
    """Invoke /dms/node/capability/set if an option is given, otherwise /get."""
    payload: dict[str, object] = {}
    if price is not None:
        payload["Price"] = _parse_price(price.strip())
    if location is not None:
        names = ("continent", "country", "city", "coordinates")
        payload["Location"] = dict(zip(names, filter(None, location.split("/")), strict=False))
    if name is not None:
        payload["Name"] = name
    response = session.call(
        f"/dms/node/capability/{'set' if payload else 'get'}", build_node_request(node, payload)
    )
    messages = {
        "Name": f"the machine is called {name}",
        "Price": f"its price for an hour: {Rates.parse(price).words}"
        if price and price.strip()
        else "the machine names no price",
        "Location": f"the machine is in {location}"
        if location
        else "the machine's location is no longer set",
    }
    lines = "\n".join(messages[field] for field in payload)
    session.show(response, lambda out: out.print_line(lines) if lines else out.print_json(response))


def _parse_price(text: str) -> dict[str, str]:
    try:
        return Rates.parse(text).document() if text else {}
    except InvalidSettingError as error:
        raise Refusal("invalid_capability", f"--price {text[:80]}: {error}", hint=RATES_HINT) from None


@cli_command("preferences", help="Show or change which work this machine accepts.")
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="NAME=JSON",
    help="Set a preference, such as owner_percent=50. An empty value removes it. May be repeated.",
)
@click.option("--clear", is_flag=True, help="Remove every preference that --set does not name.")
@target_node_option
def preferences(session: Session, settings: tuple[str, ...], clear: bool, node: str) -> None:
    """Invoke /dms/node/preferences/set if an option is given, otherwise /get."""
    if not settings and not clear:
        response = session.call("/dms/node/preferences/get", build_node_request(node))
    else:
        changes = dict(_parse_setting(text) for text in settings)
        request = build_node_request(node, {"Preferences": changes, "Whole": clear})
        response = session.call("/dms/node/preferences/set", request)
    session.show(response, lambda out: _print_preferences(out, response))


def _parse_setting(text: str) -> tuple[str, Any]:
    name, equals, value = text.partition("=")
    if not equals:
        raise click.UsageError(f"--set {text}: write NAME=JSON, such as executors='[\"docker\"]'")
    try:
        return name, json.loads(value) if value else None
    except ValueError:
        return name, value


def _print_preferences(out: Output, response: answers.PreferencesResponse) -> None:
    written = {stored: name for name, stored in STORED_AS.items()}
    chosen = {name: json.dumps(value) for name, value in response["Preferences"].items()}
    rows = [
        [written.get(name, name), chosen.get(name, "-"), title] for name, title in response["Known"].items()
    ]
    out.print_table(build_table(["preference", "set to", "meaning"], rows))
