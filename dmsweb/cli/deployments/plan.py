"""`plan` and `drain`: show what the engine would do, and stop a node from taking new work."""

import os
from collections.abc import Mapping
from typing import cast

import click

from capabilities.rules.product import DMS
from deployments.statements.groups import format_subject, format_subjects
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.deploy_options import on_option
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_FAILED, Output, build_table
from dmsweb.cli.common.session import Session, build_node_request, cli_command
from dmsweb.cli.consent import own_machines_option
from dmsweb.cli.deployments.project import deployment_exists
from dmsweb.cli.deployments.show import format_reason_sentence, print_placement_warnings, print_reasons_table
from dmsweb.cli.deployments.source import (
    SourceOptions,
    load_ensemble_text,
    print_volume_status,
    source_options,
)
from dmsweb.cli.machines.machine import STORED, build_resources_table
from dmsweb.client import answers
from dmsweb.client.submission import build_machines_field, build_on_field
from dmsweb.client.uploads.uploads import Uploads


@cli_command(
    "drain", help="Make a node take no new work until --off. Running work may finish, move or be stopped."
)
@click.argument("node", default="")
@click.option("--off", is_flag=True, help="Take new work again.")
@click.option("--stop", is_flag=True, help="Shut down deployments with services; tasks always finish.")
@click.option("--move", is_flag=True, help="Move services to other machines, with their volumes.")
@click.option(
    "--notice",
    type=Seconds(0),
    help="Move services, and stop all remaining work, including tasks, after this time, such as 15m. "
    "Kept containers, such as compose services, are paused instead of moved.",
)
@click.option("--reason", default="", help="Reason that people see when the node refuses their work.")
@click.option("--node", "named", default="", metavar="NAME", help="The same as NODE; default: the host node.")
def drain(
    session: Session,
    node: str,
    named: str,
    off: bool,
    stop: bool,
    move: bool,
    notice: float | None,
    reason: str,
) -> None:
    if off and (stop or reason):
        raise click.UsageError("--off takes neither --stop nor --reason")
    move_fields = {"Move": True, "NoticeSeconds": notice} if move or notice is not None else {}
    if move_fields and (off or stop):
        raise click.UsageError("--move and --notice take neither --off nor --stop")
    request = build_node_request(
        node or named, {"Drain": not off, "Reason": reason, "Stop": stop} | move_fields
    )
    response = session.call("/dms/node/drain", request)
    session.show(response, _describe_drain(response))


def _describe_drain(response: answers.DrainResponse) -> str:
    if not response["Draining"]:
        return "the machine takes new work again"
    if response["Drained"]:
        return "drained: nothing runs on the machine"
    stopping = f", {response['Stopping']} deployments are being stopped" if response["Stopping"] else ""
    return f"draining: {response['Allocations']} services still run{stopping}; {DMS} machines shows when it is done"


@cli_command(
    "plan",
    help="Show what the site would do with an ensemble now, and where it would run or why it cannot. "
    "For a DEPLOYMENT, show its next step and what it waits for.",
)
@click.argument(
    "deployment", default="", metavar="[FILE|DEPLOYMENT]", shell_complete=complete_deployment_names
)
@source_options
@click.option("--strict", is_flag=True, help="Refuse an ensemble that has warnings.")
@click.option("--name", default="", help="Name of the deployment, as for deploy.")
@click.option("--queue", is_flag=True, help="Plan as for deploy --queue.")
@click.option("--replace", is_flag=True, help="Plan as for deploy --replace.")
@on_option
@own_machines_option
def plan(
    session: Session,
    deployment: str,
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    include: tuple[str, ...],
    strict: bool,
    name: str,
    queue: bool,
    replace: bool,
    on: str,
    own_machines: bool,
) -> None:
    """Invoke /dms/node/deployment/plan. Exit with code 1 if the deployment cannot be placed now."""
    has_file_options = any((profiles, env_files, include, strict, name, queue, replace, on, own_machines))
    # A deployment comes before a file of the same name.
    if (
        not files
        and _is_file(deployment)
        and (has_file_options or not deployment_exists(session, deployment))
    ):
        files = (deployment,)
    elif deployment:
        if files or has_file_options:
            raise click.UsageError("give a DEPLOYMENT or the options for an ensemble, not both")
        _print_next_step(session, deployment)
        return
    on = session.select_named_site(on)
    session.require_one_site()
    text, warnings = load_ensemble_text(
        session,
        SourceOptions(files, profiles, env_files),
        Uploads(site=session, include=include),
        strict=strict,
    )
    request = {
        "Ensemble": text,
        "Name": name,
        "Queue": queue,
        "Replace": replace,
        **build_machines_field(own=own_machines),
        **build_on_field(on),
    }
    planned = session.call(
        "/dms/node/deployment/plan", {key: value for key, value in request.items() if value}
    )
    print_placement_warnings(session, planned.get("warnings", []), with_rights=True)
    document = {"warnings": warnings, **planned}
    print_volume_status(session, planned.get("volumes", []))
    session.show(document, lambda out: _print_plan(out, planned))
    if not planned["placeable"]:
        session.exit(EXIT_FAILED)


def _is_file(word: str) -> bool:
    return word == "-" or os.path.isfile(word)  # noqa: PTH113  # Path raises for long names


def _print_next_step(session: Session, deployment: str) -> None:
    response = session.call("/dms/node/deployment/status", {"ID": deployment, "IncludePlan": True})

    def render(out: Output) -> None:
        _print_actions(out, response["Plan"]["actions"])
        if not response["Plan"]["actions"]:
            out.print_line(f"nothing to do now: it is {response['Status']}")
        for what in response["Plan"]["waits_for"]:
            out.print_line(f"waits for {what}")

    session.show(response, render)


def _print_actions(out: Output, actions: list[answers.PlannedAction]) -> None:
    for number, action in enumerate(actions, 1):
        step = f"{action['action']} {format_subjects(action['subject'])}".rstrip()
        out.print_line(f"{number}. {step}: {action['reason']}")


def _print_plan(out: Output, response: answers.PlanResponse) -> None:
    _print_actions(out, response.get("actions", []))
    if response["placeable"]:
        rows = [
            [
                format_subject(item["subject"], "-"),
                item["peer"],
                item["site_name"] or "this site",
                f"{item['cost']:.2f}",
                format_reason_sentence(item["why"]),
                ", ".join(item["allocations"]),
                _format_planned_ports(item["ports"]),
            ]
            for item in response["placements"]
        ]
        out.print_table(build_table(["group", "on", "site", "cost", "why", "services", "ports"], rows))
        for travel in (text for item in response["placements"] for text in item.get("datasets", ())):
            out.print_line(travel)
        for condition in dict.fromkeys(
            text for item in response["placements"] for text in item.get("conditions", ())
        ):
            out.print_line(condition)
        if price := response.get("price", {}).get("words"):
            out.print_line(f"price: {price}")
    else:
        out.print_line(
            "the deployment cannot be placed"
            + (f" now; {DMS} deploy --queue would wait for free resources" if response["would_queue"] else "")
        )
        print_reasons_table(out, response["reasons"])
    needs = [(format_subject(item["subject"]), item["needed"]) for item in response["allocations"]]
    order = ("needed", "free", "allocated", "committed", *STORED, "used_by_others", "onboarded")
    totals = cast("Mapping[str, answers.ResourcesView]", response["totals"])
    needs += [(name.replace("_", " "), totals[name]) for name in order if name in totals]
    out.print_table(build_resources_table(needs))


def _format_planned_ports(ports: answers.PlannedPorts) -> str:
    dynamic = [f"{ports['dynamic']} chosen by the machine"] if ports["dynamic"] else []
    return ", ".join([*map(str, ports["static"]), *dynamic])
