"""`compose up`: makes the project, or some of its services, what its files say, and follows it if asked."""

from collections.abc import Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Event

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import TERMINAL
from dmsweb.cli.common.command_line import invoke_command
from dmsweb.cli.common.options import RenewedTimeout
from dmsweb.cli.common.output import EXIT_FAILED
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.compose.deployed_project import DeployedProject
from dmsweb.cli.costs.price import accept_price_option
from dmsweb.cli.deployments.project import resolve_deployment_name
from dmsweb.cli.deployments.project_options import get_project_options
from dmsweb.cli.deployments.waiting import print_failed_log_tails
from dmsweb.cli.files.folder_option import include_option
from dmsweb.cli.updates.scale import parse_replica_counts
from dmsweb.cli.updates.updates import ChangeOptions, UpdateFailedError
from dmsweb.client.instances import UNENDED, fetch_instances
from dmsweb.client.waiting import watch_site
lazy from deployments.ensemble.parse import has_schedule
lazy from dmsweb.cli.compose.selection import ServiceSelection
lazy from dmsweb.cli.deployments.source import SourceOptions, choose_site_for_source
lazy from dmsweb.cli.run.one_off import start_and_wait
lazy from dmsweb.cli.schedules.verbs import submit_schedule
lazy from dmsweb.cli.updates.apply import plan_and_apply_ensemble
lazy from dmsweb.client.submission import DeploymentOptions

WAIT_S = RenewedTimeout(900)


@cli_command(
    "up",
    help="Deploy the project, or change what differs, and wait until it is up. Then print its logs until Ctrl-C "
    "stops it. With SERVICES, only they and what they depend on change.",
)
@click.argument("services", nargs=-1)
@click.option("--detach", "-d", "--wait", "detach", is_flag=True, help="Return when it is up.")
@click.option("--no-deps", is_flag=True, help="Do not change the services that SERVICES depend on.")
@click.option("--force-recreate", is_flag=True, help="Replace the containers even if nothing has changed.")
@click.option(
    "--scale",
    "scales",
    multiple=True,
    metavar="SERVICE=REPLICAS",
    help="Run this many replicas of a service.",
)
@click.option(
    "--pull",
    type=click.Choice(["always", "missing", "policy"]),
    help="always also replaces the services whose tag has moved in its registry.",
)
@click.option(
    "--exit-code-from",
    "judge",
    metavar="SERVICE",
    help="Stop all when this service ends, and exit with its code.",
)
@click.option(
    "--abort-on-container-exit",
    "aborts",
    is_flag=True,
    help="Stop all when the first service ends, and exit with its code.",
)
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@click.option(
    "--build",
    "--remove-orphans",
    is_flag=True,
    expose_value=False,
    help="Has no effect: changed images are always built, and dropped services end.",
)
@include_option
@accept_price_option
def up(
    session: Session,
    services: tuple[str, ...],
    detach: bool,
    no_deps: bool,
    force_recreate: bool,
    scales: tuple[str, ...],
    pull: str | None,
    judge: str | None,
    aborts: bool,
    dry_run: bool,
    include: tuple[str, ...],
    yes: bool,
) -> None:
    """Apply the project, and start what that leaves ended. Without --detach, run `logs` and `stop`."""
    if detach and (judge or aborts):
        raise click.UsageError(
            "--detach does not wait for an end, so it excludes --exit-code-from and its like"
        )
    name, project = resolve_deployment_name(session, ""), get_project_options()
    source = SourceOptions(project.files, project.profiles, project.env_files)
    choose_site_for_source(session, source, DeploymentOptions(name=name, replace=True))
    deployed = DeployedProject(session)
    deployed.warn_about_legacy_volumes(yes=yes or dry_run)
    deployed.preserve_services_and_volumes(services)
    selection = ServiceSelection.from_project(
        session,
        deployed,
        services,
        parse_replica_counts(scales) if scales else {},
        no_deps=no_deps,
        include=include,
    )
    if has_schedule(selection.text):
        submit_schedule(
            session, {"Ensemble": selection.text, "Name": name, "Replace": True, "DryRun": dry_run}, yes=yes
        )
        return
    exit_services = (
        selection.resolve_service_names([judge]) if judge else selection.services if aborts else set()
    )
    payload: dict[str, object] = {"Ensemble": selection.allow_exits(exit_services), "Pull": pull == "always"}
    if force_recreate:
        payload["Recreate"] = sorted(selection.resolve_service_names(services) or selection.services)
    before = deployed.fetch_ended_instances(selection.services)
    options = ChangeOptions(
        note="", canary=0, deadline=None, dry_run=dry_run, wait=True, timeout=WAIT_S, yes=yes
    )
    try:
        plan_and_apply_ensemble(session, name, payload, selection.warnings, options)
    except UpdateFailedError:
        raise  # any exit code would be that of the previous version
    except click.exceptions.Exit:
        # The end of a judging service is no failure of this verb, and a quick one ends before all is up.
        if dry_run or not exit_services or _find_first_exit_code(session, name, exit_services) is None:
            raise
    if before and (
        ended := [
            key
            for key, run in deployed.fetch_ended_instances(selection.services).items()
            if before.get(key) == run
        ]
    ):
        document = start_and_wait(session, name, ended, yes=yes)
        if not exit_services and (
            document["status"] == "Failed" or "unwell" in document or document.get("timed_out")
        ):
            print_failed_log_tails(session, document)
            raise Refusal(
                "not_started", f"{', '.join(ended)} did not come up", hint=f"{DMS} show {name} says why"
            )
    if not detach:
        _follow_logs_then_stop(
            session, name, sorted(selection.resolve_service_names(services)), exit_services
        )


def _follow_logs_then_stop(
    session: Session, name: str, services: Sequence[str], exit_services: Collection[str]
) -> None:
    """Print the logs until Ctrl-C, or until one of the `exit_services` has ended; then stop the project."""
    finished = Event()

    def end_logs_if_failed(done: Future[int]) -> None:
        if done.exception() and not finished.is_set():
            session.interrupted = True

    with ThreadPoolExecutor(1) as executor:
        exit_code_future = (
            executor.submit(_stop_when_service_exits, session, name, exit_services, finished)
            if exit_services
            else None
        )
        if exit_code_future:
            exit_code_future.add_done_callback(end_logs_if_failed)
        try:
            invoke_command("logs", ["--follow", *services])
            if exit_code_future:
                session.exit(exit_code_future.result())
        except KeyboardInterrupt:
            session.interrupted = False
            if exit_code_future and exit_code_future.done() and (error := exit_code_future.exception()):
                session.output.log(f"{name} may still run")
                raise error from None
            session.output.log(f"stopping {name}; press Ctrl-C again to return without waiting")
            invoke_command("stop", ["--wait", *services])
        finally:
            finished.set()


def _stop_when_service_exits(session: Session, name: str, exit_services: Collection[str], over: Event) -> int:
    """Stop the project when one of the services has ended, and return its exit code."""
    group = f"deployment.{session.deployment(name)['id']}"
    for code in watch_site(
        session, group, lambda: _find_first_exit_code(session, name, exit_services), wake_if=over.is_set
    ):
        if code is not None or over.is_set():
            break
    try:
        session.call("/dms/node/deployment/shutdown", {"ID": name})
    except Refusal:
        if session.deployment(name)["status"] not in (*TERMINAL, "ShuttingDown"):  # else it ends by itself
            raise
    for document in watch_site(session, group, lambda: session.deployment(name), wake_if=over.is_set):
        if document["status"] in TERMINAL or over.is_set():
            break
    return EXIT_FAILED if code is None else code


def _find_first_exit_code(session: Session, name: str, services: Collection[str]) -> int | None:
    """Return the exit code of the first of the services that has ended; None while all run."""
    document = session.deployment(name)
    rows = [
        row
        for row in fetch_instances(session, document["id"])
        if (row.get("copy_of") or row["name"]) in services
    ]
    ended = sorted(
        (row for row in rows if row["status"] not in UNENDED), key=lambda row: row["ended_at"] or ""
    )
    if not ended:
        return EXIT_FAILED if document["status"] in TERMINAL else None
    return EXIT_FAILED if ended[0]["exit_code"] is None else ended[0]["exit_code"]
