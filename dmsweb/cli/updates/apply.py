"""`apply`: creates a deployment, or makes its next version."""

from collections.abc import Mapping, Sequence

import click

from deployments.compose.naming import derive_allocation_name
from deployments.ensemble.parse import has_schedule
from dmsweb.cli.backups.volumes import back_up_deployment_volumes
from dmsweb.cli.common.deploy_options import build_reset_fields, on_option, reset_option
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.consent import own_machines_option
from dmsweb.cli.deployments.deploy import submit_and_report
from dmsweb.cli.deployments.source import (
    SourceOptions,
    choose_files,
    choose_site_for_source,
    file_arguments,
    find_project_outline,
    load_ensemble_text,
    source_options,
)
from dmsweb.cli.schedules.verbs import submit_schedule
from dmsweb.cli.updates.updates import UPDATE, ChangeOptions, change_options, print_change_plan, submit_change
from dmsweb.client import answers
from dmsweb.client.submission import DeploymentOptions
from dmsweb.client.uploads.uploads import Uploads


@cli_command(
    "apply",
    help="Create a deployment, or change it to its next version. It shows the difference first, and replaces only "
    "what differs. An earlier --on, --own-machines, --max-runtime or resize holds until you change or --reset it.",
)
@file_arguments
@source_options
@click.option(
    "--name",
    default="",
    help="Name of the deployment, OWNER/NAME of a shared one, or an id; default: as for deploy.",
)
@click.option(
    "--base",
    type=click.IntRange(min=1),
    default=None,
    metavar="VERSION",
    help="The version that you have edited. If somebody has applied another since, nothing happens.",
)
@click.option("--pull", is_flag=True, help="Also replace the services whose tag has moved in its registry.")
@click.option("--strict", is_flag=True, help="Refuse an ensemble that has warnings.")
@click.option(
    "--backup",
    is_flag=True,
    help="First back up the volumes that it writes to. If that fails, nothing changes.",
)
@on_option
@own_machines_option
@click.option("--max-runtime", type=Seconds(), help="Seconds for which it may run; then it is shut down.")
@reset_option
@change_options
def apply(
    session: Session,
    named_files: tuple[str, ...],
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    include: tuple[str, ...],
    name: str,
    base: int | None,
    pull: bool,
    strict: bool,
    backup: bool,
    on: str,
    own_machines: bool,
    max_runtime: float | None,
    resets: tuple[str, ...],
    how: ChangeOptions,
) -> None:
    """Invoke /dms/node/deployment/update/plan, and then /dms/node/deployment/update or /dms/node/deployment/new."""
    files = choose_files(named_files, files)
    source = SourceOptions(files, profiles, env_files)
    on = choose_site_for_source(session, source, DeploymentOptions(name=name, on=on, replace=True))
    choices = DeploymentOptions(on=on, own_machines=own_machines, max_runtime_s=max_runtime).build_request()
    choices |= build_reset_fields(resets, on=on, own_machines=own_machines, max_runtime=max_runtime)
    uploads = Uploads(site=session, include=include)
    text, warnings = load_ensemble_text(session, source, uploads, strict=strict)
    uploads.upload(session)  # the site compares the contents of files
    if has_schedule(text):
        if base or pull or backup or how.canary:
            raise click.UsageError(
                "a schedule has no versions, so it excludes --backup, --base, --canary and --pull"
            )
        request = {"Ensemble": text, "Name": name, "Replace": True, "DeadlineSeconds": how.deadline}
        submit_schedule(session, request | choices | {"DryRun": how.dry_run}, yes=how.yes)
        return
    payload = {"Ensemble": text, "Pull": pull, **choices}
    plan_and_apply_ensemble(session, name, payload, warnings, how, base=base, backup=backup, source=source)


def _list_left_out_services(
    session: Session, source: SourceOptions, plan: answers.ChangePlanResponse
) -> list[str]:
    """Return the services that go only because their profile is not chosen. The site does not see profiles."""
    removed = {item["name"] for item in plan["Difference"]["allocations"] if item["fate"] == "goes"}
    if not removed or "-" in source.files or (outline := find_project_outline(session, source)) is None:
        return []
    return sorted(removed.intersection(map(derive_allocation_name, outline.unchosen)))


def plan_and_apply_ensemble(
    session: Session,
    name: str,
    payload: dict[str, object],
    warnings: Sequence[Mapping[str, object]],
    options: ChangeOptions,
    *,
    base: int | None = None,
    backup: bool = False,
    source: SourceOptions | None = None,
) -> None:
    """Show the plan for an ensemble whose files are uploaded, and make the version or the deployment."""
    plan = session.call("/dms/node/deployment/update/plan", payload | {"Name": name})
    if source and not options.dry_run and (left_out := _list_left_out_services(session, source, plan)):
        plan["DiscardsUnchanged"] = [*plan.get("DiscardsUnchanged", ()), *left_out]
    print_change_plan(session, plan, options)
    if plan["ID"]:
        if backup and plan["Changed"]:
            back_up_deployment_volumes(session, plan["ID"])
        payload |= {"EnsembleID": plan["ID"]} | ({"BaseVersion": base} if base else {})
        submit_change(session, UPDATE, payload, plan, options)
        return
    if base:
        raise click.UsageError(f"--base names a version, but you have no deployment called {plan['Name']}")
    payload.pop("Recreate", None)
    payload |= {"Name": plan["Name"], "Note": options.note, "DeadlineSeconds": options.deadline}
    submit_and_report(
        session, payload, warnings, yes=options.yes, timeout=options.timeout if options.wait else None
    )
