"""`contract`: proposes, accepts, lists and ends contracts with other sites."""

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Final, get_args

import click
from click.core import ParameterSource

from capabilities.rules import gojson
from capabilities.rules.times import parse_time_or_span
from deployments.costs.rules.contract import shorten_contract_did
from deployments.costs.rules.draft import ContractDraft
from deployments.costs.rules.terms import (
    FEE_PATTERN,
    NS,
    RESOURCE_FEES,
    Model,
    PaymentPeriod,
    TimeUnit,
)
from dmsweb.cli.common.behavior_commands import Cells, call_and_print_table
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import Output, format_timestamp
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.cli.common.text_files import TEXT_FILE, read_text
from dmsweb.client import answers
from node.pages.rules.formats import format_time_span

FILE_MAX_BYTES: Final = 1 << 20

contract = create_command_group("contract", help="Propose, accept, list or end contracts with other sites.")
contract_argument = click.argument("key", metavar="ID")


def _fee_option[Command: Callable[..., Any]](name: str, text: str) -> Callable[[Command], Command]:
    def validate_fee(_context: click.Context, _option: click.Parameter, amount: str) -> str:
        if amount and not re.fullmatch(FEE_PATTERN, amount):
            raise click.BadParameter("write a number with a point and at most 8 decimals, such as 0.05")
        return amount

    return click.option(name, default="", metavar="AMOUNT", callback=validate_fee, help=text)


def _describe_state(info: answers.ContractInfo) -> str:
    state = info["current_state"]
    if state == "PROPOSED":
        return f"{state}, waits for {'you' if info['awaits_us'] else info['site']}"
    return (
        f"{state}, under notice"
        if "termination_started" in info and state in ("ACCEPTED", "ACTIVE")
        else state
    )


def _print_contract(session: Session, info: answers.ContractInfo) -> None:
    def render(out: Output) -> None:
        option, time = info["termination_option"], info["duration"]
        facts = {
            "contract": info["contract_did"],
            "state": _describe_state(info),
            "provider": "this site" if info["role"] == "provider" else info["site"],
            "requestor": "this site" if info["role"] == "requestor" else info["site"],
            "price": info["price"],
            "at most": info["resources"],
            "time": f"{format_timestamp(time['start_date'])} to {format_timestamp(info['ends_at'])}",
            "notice": format_time_span(option["notice_period"] / NS)
            if option["allowed"]
            else "nobody can end it early",
            "terms": info["contract_terms"],
            "not sent": info["trouble"],
        }
        for name, text in facts.items():
            if text:
                # The other site has written the terms, so no line of them may pass for another fact.
                out.print_line(f"{name + ':':11}" + f"\n{'':11}".join(text.splitlines()))

    session.show(info, render)


@cli_command("new", help="Sign a contract and propose it to another site.", group=contract)
@click.option("--provider", metavar="SITE", help="That site runs the work, and this one pays.")
@click.option("--requestor", metavar="SITE", help="This site runs the work, and that one pays.")
@click.option(
    "--model",
    type=click.Choice([model.value for model in Model]),
    metavar="MODEL",
    help=f"One of {', '.join(Model)}.",
)
@click.option("--currency", help="Such as EUR.")
@_fee_option("--fee", "The fee or the rent, such as 0.50.")
@_fee_option("--core-fee", "By resources: the fee for a core.")
@_fee_option("--memory-fee", "By resources: the fee for a GiB of memory.")
@_fee_option("--disk-fee", "By resources: the fee for a GiB of disk.")
@_fee_option("--gpu-fee", "By resources: the fee for a GPU.")
@click.option(
    "--per", type=click.Choice(get_args(TimeUnit)), help="The time that a fee is for; default: hour."
)
@click.option(
    "--period", type=click.Choice(get_args(PaymentPeriod)), help="The billing period; default: month."
)
@click.option(
    "--periods", type=click.IntRange(1), help="A payment is due after this many periods; default: 1."
)
@click.option("--cores", default="", help="Maximum number of cores at once.")
@click.option("--memory", default="", metavar="SIZE", help="Maximum memory at once, such as 64GiB.")
@click.option("--disk", default="", metavar="SIZE", help="Maximum disk space at once.")
@click.option("--gpus", type=click.IntRange(0), help="Maximum number of GPUs at once.")
@click.option("--start", metavar="TIME", help="A time, or a span from now; default: when both have signed.")
@click.option("--end", metavar="TIME", help="A time such as 2027-01-01, or a span from now such as 90d.")
@click.option(
    "--notice",
    type=Seconds(0),
    default="7d",
    show_default=True,
    help="The notice period: how long the contract continues after it is terminated.",
)
@click.option("--no-notice", is_flag=True, help="Nobody can end it early.")
@click.option(
    "--terms", default="", metavar="TEXT", help="Further terms, which both sign and nothing enforces."
)
@click.option(
    "--file",
    type=TEXT_FILE,
    help="Take all terms from this JSON, in the format of NuNet DMS.",
)
def new(session: Session, file: str | None, **options: Any) -> None:
    if file is None:
        try:
            request = _build_proposal(options).to_request()
        except ValueError as error:
            raise click.UsageError(str(error)) from None
    elif any(
        click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE
        for name in options
    ):
        raise click.UsageError("--file has all terms, so it takes no other options")
    elif not isinstance(
        request := gojson.loads(read_text(file, max_bytes=FILE_MAX_BYTES).encode(), max_bytes=FILE_MAX_BYTES),
        dict,
    ):
        raise click.UsageError(f"{file} must hold a JSON object")
    _print_contract(session, session.call("/dms/tokenomics/contract/create", request))


def _build_proposal(options: Mapping[str, Any]) -> ContractDraft:
    if bool(options["provider"]) == bool(options["requestor"]):
        raise click.UsageError("name the other site with either --provider or --requestor")
    needed = ("model", "currency", "end", *(() if options["model"] == Model.RESOURCES else ("fee",)))
    if missing := [f"--{name}" for name in needed if not options[name]]:
        raise click.UsageError(f"a contract needs {' and '.join(missing)}")
    now, fees = datetime.now(UTC), (options[f"{name}_fee"] for name in ("core", "memory", "disk", "gpu"))
    return ContractDraft(
        site=options["provider"] or options["requestor"],
        provides=bool(options["requestor"]),
        model=Model(options["model"]),
        resource_fees=dict(zip(RESOURCE_FEES, fees, strict=True)),
        unit=options["per"] or "",
        period=options["period"] or "",
        start=options["start"] and parse_time_or_span("--start", options["start"], now, ahead=True),
        end=parse_time_or_span("--end", options["end"], now, ahead=True),
        notice_s=None if options["no_notice"] else options["notice"],
        text=options["terms"],
        **{name: options[name] for name in ("currency", "fee", "periods", "cores", "memory", "disk", "gpus")},
    )


@cli_command("list", help="List the contracts, the newest first.", group=contract)
@call_and_print_table("/dms/tokenomics/contract/list", "contracts", empty="no contracts", paged=True)
def listing(info: answers.ContractInfo) -> Cells:
    return {
        "id": shorten_contract_did(info["contract_did"]),
        "work": f"{'for' if info['role'] == 'provider' else 'on'} {info['site']}",
        "state": _describe_state(info),
        "ends": format_timestamp(info["ends_at"]),
        "price": info["price"],
    }


@cli_command("show", help="Show a contract, with the DID by which an ensemble names it.", group=contract)
@contract_argument
def show(session: Session, key: str) -> None:
    _print_contract(session, session.call("/dms/tokenomics/contract/state", {"contract_did": key}))


@cli_command("accept", help="Sign a contract that another site has proposed.", group=contract)
@contract_argument
def accept(session: Session, key: str) -> None:
    _print_contract(session, session.call("/dms/tokenomics/contract/approve_local", {"contract_did": key}))


@cli_command(
    "terminate", help="Give notice of a contract, or withdraw or decline a proposal.", group=contract
)
@contract_argument
def terminate(session: Session, key: str) -> None:
    _print_contract(session, session.call("/dms/tokenomics/contract/terminate", {"contract_did": key}))
