"""`plan` and `drain`: show what the engine would do, and stop a node from taking new work."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from typing import cast

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.accounts.consent import machines, own_machines_option
from dmsweb.cli.common import answers
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_FAILED, Output, table
from dmsweb.cli.common.session import Session, about, verb
from dmsweb.cli.deployment.reading import tell_volumes
from dmsweb.cli.deployment.show import reasons_table, sentence, tell_placement
from dmsweb.cli.deployment.source import Source, source_options, text_of
from dmsweb.cli.files.uploads import Uploads
from dmsweb.cli.node.machine import STORED, amounts_table


@verb("drain", help="Make a node take no new work until --off. Running work may finish, move or be stopped.")
@click.argument("node", default="")
@click.option("--off", is_flag=True, help="Take new work again.")
@click.option("--stop", is_flag=True, help="Shut down deployments with services; tasks always finish.")
@click.option("--move", is_flag=True, help="Move services to other machines, with their volumes.")
@click.option(
    "--notice", type=Seconds(0), help="As --move, but stop what is still there after this time, such as 15m."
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
    leaving = {"Move": True, "NoticeSeconds": notice} if move or notice is not None else {}
    if leaving and (off or stop):
        raise click.UsageError("--move and --notice take neither --off nor --stop")
    request = about(node or named, {"Drain": not off, "Reason": reason, "Stop": stop} | leaving)
    answer = session.call("/dms/node/drain", request)
    session.show(answer, _drain_line(answer))


def _drain_line(answer: answers.DrainResponse) -> str:
    if not answer["Draining"]:
        return "the node takes new work again"
    if answer["Drained"]:
        return "drained: nothing runs on the node"
    stopping = f", {answer['Stopping']} deployments are being stopped" if answer["Stopping"] else ""
    return f"draining: {answer['Allocations']} allocations still run{stopping}; {DMS} machines shows when it is done"


@verb(
    "plan",
    help="Show what the site would do with an ensemble now, and where it would run or why it cannot. "
    "For a DEPLOYMENT, show its next step and what it waits for.",
)
@click.argument("deployment", default="", shell_complete=deployment_names)
@source_options
@click.option("--strict", is_flag=True, help="Refuse an ensemble that has warnings.")
@click.option("--name", default="", help="Name of the deployment, as for deploy.")
@click.option("--queue", is_flag=True, help="Plan as for deploy --queue.")
@click.option("--replace", is_flag=True, help="Plan as for deploy --replace.")
@own_machines_option
def plan(
    session: Session,
    deployment: str,
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    strict: bool,
    name: str,
    queue: bool,
    replace: bool,
    own_machines: bool,
) -> None:
    """Invoke /dms/node/deployment/plan. Exit with code 1 if the ensemble cannot be placed now."""
    if deployment:
        if any((files, profiles, env_files, strict, name, queue, replace, own_machines)):
            raise click.UsageError("give a DEPLOYMENT or the options for an ensemble, not both")
        _next_step(session, deployment)
        return
    text, warnings = text_of(
        session, Source(files, profiles, env_files), Uploads(site=session), strict=strict
    )
    asked = {"Ensemble": text, "Name": name, "Queue": queue, "Replace": replace, **machines(own=own_machines)}
    made = session.call("/dms/node/deployment/plan", {key: value for key, value in asked.items() if value})
    tell_placement(session, made.get("warnings", []))
    answer = {"warnings": warnings, **made}
    tell_volumes(session, made.get("volumes", []))
    session.show(answer, lambda out: _plan_lines(out, made))
    if not made["placeable"]:
        session.exit(EXIT_FAILED)


def _next_step(session: Session, deployment: str) -> None:
    try:
        answer = session.call("/dms/node/deployment/status", {"ID": deployment, "IncludePlan": True})
    except Refusal as refusal:
        if refusal.code == "not_found" and os.path.isfile(deployment):  # noqa: PTH113  # Path raises for long names
            raise click.UsageError(f"for a file, write {DMS} plan -f {shlex.quote(deployment)}") from None
        raise

    def people(out: Output) -> None:
        _action_lines(out, answer["Plan"]["actions"])
        if not answer["Plan"]["actions"]:
            out.line(f"nothing to do now: it is {answer['Status']}")
        for what in answer["Plan"]["waits_for"]:
            out.line(f"waits for {what}")

    session.show(answer, people)


def _action_lines(out: Output, actions: list[answers.PlannedAction]) -> None:
    for number, one in enumerate(actions, 1):
        out.line(f"{number}. {one['action']}{' ' if one['subject'] else ''}{one['subject']}: {one['reason']}")


def _plan_lines(out: Output, answer: answers.PlanResponse) -> None:
    _action_lines(out, answer.get("actions", []))  # releases before 0.3 name none
    if answer["placeable"]:
        rows = [
            [
                item["subject"],
                item["peer"],
                item["site_name"] or "this site",
                f"{item['cost']:.2f}",
                sentence(item["why"]),
                ", ".join(item["allocations"]),
                _ports(item["ports"]),
            ]
            for item in answer["placements"]
        ]
        out.table(table(["ensemble node", "on", "site", "cost", "why", "allocations", "ports"], rows))
        for travel in (text for item in answer["placements"] for text in item.get("datasets", ())):
            out.line(travel)
        for condition in dict.fromkeys(
            text for item in answer["placements"] for text in item.get("conditions", ())
        ):
            out.line(condition)
        # Release 0.1 names no price.
        if price := answer.get("price", {}).get("words"):
            out.line(f"price: {price}")
    else:
        out.line(
            "the ensemble cannot be placed"
            + (f" now; {DMS} deploy --queue would wait for free resources" if answer["would_queue"] else "")
        )
        reasons_table(out, answer["reasons"])
    needs = [(item["subject"], item["needed"]) for item in answer["allocations"]]
    order = ("needed", "free", "allocated", "committed", *STORED, "used_by_others", "onboarded")
    totals = cast("Mapping[str, answers.ResourcesView]", answer["totals"])
    needs += [(name.replace("_", " "), totals[name]) for name in order if name in totals]
    out.table(amounts_table(needs))


def _ports(ports: answers.PlannedPorts) -> str:
    dynamic = [f"{ports['dynamic']} chosen by the node"] if ports["dynamic"] else []
    return ", ".join([*map(str, ports["static"]), *dynamic])
