"""`deploy`: submits an ensemble to the site."""

from collections.abc import Mapping, Sequence

import click
from click.core import ParameterSource

from capabilities.rules.product import DMS
from deployments.ensemble.parse import has_schedule
from dmsweb.cli.arrays.follower import ArrayFollower, print_submitted_array, submit_array_request
from dmsweb.cli.arrays.options import ArrayOptions, after_options, array_options
from dmsweb.cli.common.deploy_options import build_reset_fields, on_option, reset_option
from dmsweb.cli.common.options import Seconds, deadline_option, make_wait_timeout_option, queue_option
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.consent import own_machines_option
from dmsweb.cli.costs.price import accept_price_option, call_with_price_confirmation, confirm_price
from dmsweb.cli.deployments.project import fetch_display_name
from dmsweb.cli.deployments.show import print_inherited_publications, print_placement_warnings
from dmsweb.cli.deployments.source import (
    SourceOptions,
    choose_files,
    choose_site_for_source,
    file_arguments,
    load_ensemble_text,
    print_volume_status,
    source_options,
)
from dmsweb.cli.deployments.waiting import wait_and_report_outcome
from dmsweb.cli.run.timing_options import timing_options
from dmsweb.cli.schedules.verbs import submit_schedule
from dmsweb.client.submission import DeploymentOptions
from dmsweb.client.uploads.uploads import Uploads


@cli_command("deploy", help="Deploy an ensemble or a compose file. The site chooses the nodes that run it.")
@file_arguments
@source_options
@click.option(
    "--name",
    default="",
    help="Name of the deployment; default: metadata.name, else the names of its allocations.",
)
@deadline_option
@click.option(
    "--max-runtime", type=Seconds(0), default=None, help="Seconds for which it may run; then it is shut down."
)
@click.option(
    "--team",
    default=None,
    metavar="ORG/TEAM",
    help="Team whose members see the deployment, too. With --replace, '' removes a schedule from its team.",
)
@queue_option
@click.option(
    "--queue-for",
    type=Seconds(0),
    default=None,
    help="Like --queue, but wait at most this many seconds; default: one day.",
)
@click.option(
    "--replace",
    is_flag=True,
    help="Replace your deployments of the same name, and keep their volumes, placement and limits. They run until "
    "the new one is prepared.",
)
@click.option("--strict", is_flag=True, help="Refuse an ensemble that has warnings.")
@click.option(
    "--wait", is_flag=True, help="Wait until all services are up, or until a deployment of tasks has ended."
)
@make_wait_timeout_option(600)
@after_options
@array_options
@timing_options
@on_option
@own_machines_option
@reset_option
@accept_price_option
def deploy(
    session: Session,
    named_files: tuple[str, ...],
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    include: tuple[str, ...],
    name: str,
    deadline: float | None,
    max_runtime: float | None,
    team: str | None,
    queue: bool,
    queue_for: float | None,
    replace: bool,
    strict: bool,
    wait: bool,
    timeout: float,
    after: dict[str, object],
    array: ArrayOptions | None,
    times: dict[str, str],
    on: str,
    own_machines: bool,
    resets: tuple[str, ...],
    yes: bool,
) -> None:
    """Invoke /dms/node/deployment/new."""
    files = choose_files(named_files, files)
    if array is not None and (replace or queue_for is not None):
        raise click.UsageError("an array excludes --replace and --queue-for")
    if resets and not replace:
        raise click.UsageError("--reset needs --replace, because a new deployment has nothing to reset")
    reset_fields = build_reset_fields(resets, on=on, own_machines=own_machines, max_runtime=max_runtime)
    if times and array is not None:
        raise click.UsageError("an array cannot have a schedule")
    source = SourceOptions(files, profiles, env_files)
    placement = DeploymentOptions(name=name, on=on, after=after, replace=replace)
    on = choose_site_for_source(
        session, source, placement, is_array=array is not None, is_schedule=bool(times)
    )
    uploads = Uploads(site=session, include=include)
    text, warnings = load_ensemble_text(session, source, uploads, strict=strict)
    if after and (times or has_schedule(text)):
        raise click.UsageError("a schedule excludes --after")
    yes = confirm_price(session, text, yes=yes, own=own_machines, on=on)
    uploads.upload(session)
    options = DeploymentOptions(
        name=name,
        on=on,
        own_machines=own_machines,
        after=after,
        queue=queue,
        queue_s=queue_for,
        deadline_s=deadline,
        max_runtime_s=max_runtime,
        team=team,
        replace=replace,
    )
    payload = options.build_request() | reset_fields | {"Ensemble": text}
    if array is not None:
        submitted_array = submit_array_request(session, payload, array, yes=yes)
        if wait or array.into:
            # An array may take days, so only a timeout that somebody has named counts.
            has_timeout = (
                click.get_current_context().get_parameter_source("timeout") is ParameterSource.COMMANDLINE
            )
            session.exit(
                ArrayFollower(session, submitted_array["ID"], array.into).wait_until_finished(
                    timeout if has_timeout else None
                )
            )
        print_submitted_array(session, submitted_array)
        return
    if times or has_schedule(text):
        submit_schedule(session, payload | times, yes=yes)
        return
    submit_and_report(session, payload, warnings, yes=yes, timeout=timeout if wait else None)


def submit_and_report(
    session: Session,
    payload: dict[str, object],
    warnings: Sequence[Mapping[str, object]],
    *,
    yes: bool,
    timeout: float | None,
) -> None:
    """Create a deployment whose files are uploaded, and say how it goes on. With a `timeout`, wait for it."""
    accepted = call_with_price_confirmation(session, "/dms/node/deployment/new", payload, yes=yes)
    deployment_id, volumes = accepted["EnsembleID"], accepted.get("Volumes", [])
    for old in accepted.get("Replaced", ()):
        session.output.log(f"{old[:8]} ends once the new deployment is prepared, and not if that fails")
    print_volume_status(session, volumes)
    extra_fields = {"volumes": volumes, "public": print_inherited_publications(session, accepted)}
    if timeout is None:
        warnings = [*warnings, *print_placement_warnings(session, accepted.get("Warnings", []))]
        document = {
            "id": deployment_id,
            "status": "Preparing",
            "reason": "",
            "warnings": warnings,
        } | extra_fields
        progress = f"is submitted; {DMS} show {deployment_id[:8]} shows its progress and its address"
        session.show(
            document,
            lambda out: out.print_line(
                f"{deployment_id}\n{fetch_display_name(session, deployment_id)} {progress}"
            ),
        )
        return
    wait_and_report_outcome(session, deployment_id, timeout, {"warnings": warnings} | extra_fields)
