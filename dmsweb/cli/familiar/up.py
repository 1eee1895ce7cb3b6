"""`compose up`: makes the project, or some of its services, what its files say, and follows it if asked."""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Event

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import TERMINAL
from dmsweb.cli.accounts.price import agreed
from dmsweb.cli.change.following import How, UpdateFailed
from dmsweb.cli.change.scale import counts_of
from dmsweb.cli.common.command_line import invoke
from dmsweb.cli.common.output import EXIT_FAILED
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import meant
from dmsweb.cli.deployment.services import UNENDED, instances
from dmsweb.cli.deployment.waiting import last_lines, rest
from dmsweb.cli.familiar.deployed import Deployed

WAIT_S = 900.0


@verb(
    "up",
    help="Deploy the project, or change what differs, and wait until it is up. Then print its logs until Ctrl-C "
    "stops it. With SERVICES, only they and what they depend on change.",
)
@click.argument("services", nargs=-1)
@click.option("--detach", "-d", "--wait", "detach", is_flag=True, help="Return when it is up.")
@click.option("--no-deps", is_flag=True, help="Leave alone what the SERVICES depend on.")
@click.option("--force-recreate", is_flag=True, help="Replace the containers, although nothing differs.")
@click.option("--scale", "scales", multiple=True, metavar="SERVICE=COPIES", help="Run so many copies.")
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
    "--abort-on-container-exit", "aborts", is_flag=True, help="The same for the first service that ends."
)
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@click.option(
    "--build",
    "--remove-orphans",
    is_flag=True,
    expose_value=False,
    help="Has no effect: changed images are always built, and dropped services end.",
)
@agreed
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
    yes: bool,
) -> None:
    """Apply the project, and start what that leaves ended. Without --detach, run `logs` and `stop`."""
    # They load the parser, which the other verbs of Compose do without.
    from deployments.spec.ensemble.parse import has_schedule
    from dmsweb.cli.change.apply import apply_text
    from dmsweb.cli.familiar.selection import Selection
    from dmsweb.cli.run.one_off import start_and_wait
    from dmsweb.cli.run.schedule import schedule_set

    if detach and (judge or aborts):
        raise click.UsageError(
            "--detach does not wait for an end, so it excludes --exit-code-from and its like"
        )
    name, deployed = meant(session, ""), Deployed(session)
    deployed.tell_former_volumes(yes=yes or dry_run)
    deployed.adopt(services)
    chosen = Selection.read(session, deployed, services, counts_of(scales) if scales else {}, no_deps=no_deps)
    if has_schedule(chosen.text):
        schedule_set(
            session, {"Ensemble": chosen.text, "Name": name, "Replace": True, "DryRun": dry_run}, yes=yes
        )
        return
    judges = chosen.named([judge]) if judge else chosen.services if aborts else set()
    payload: dict[str, object] = {"Ensemble": chosen.allow_exits(judges), "Pull": pull == "always"}
    if force_recreate:
        payload["Recreate"] = sorted(chosen.named(services) or chosen.services)
    before = deployed.ended(chosen.services)
    how = How(note="", canary=0, deadline=None, dry_run=dry_run, wait=True, timeout=WAIT_S, yes=yes)
    try:
        apply_text(session, name, payload, chosen.warnings, how)
    except UpdateFailed:
        raise  # any exit code would be that of the previous version
    except click.exceptions.Exit:
        # The end of a judging service is no failure of this verb, and a quick one ends before all is up.
        if dry_run or not judges or _exit_code(session, name, judges) is None:
            raise
    if before and (
        ended := [key for key, run in deployed.ended(chosen.services).items() if before.get(key) == run]
    ):
        document = start_and_wait(session, name, ended, yes=yes)
        if not judges and (
            document["status"] == "Failed" or "unwell" in document or document.get("timed_out")
        ):
            last_lines(session, document)
            raise Refusal(
                "not_started", f"{', '.join(ended)} did not come up", hint=f"{DMS} show {name} says why"
            )
    if not detach:
        _follow(session, name, sorted(chosen.named(services)), judges)


def _follow(session: Session, name: str, shown: Sequence[str], judges: Collection[str]) -> None:
    """Print the logs until Ctrl-C, or until one of the `judges` has ended; then stop the project."""
    over = Event()

    def end_logs_if_failed(done: Future[int]) -> None:
        if done.exception() and not over.is_set():
            session.interrupted = True

    with ThreadPoolExecutor(1) as beside:
        verdict = beside.submit(_stop_after, session, name, judges, over) if judges else None
        if verdict:
            verdict.add_done_callback(end_logs_if_failed)
        try:
            invoke("logs", ["--follow", *shown])
            if verdict:
                session.exit(verdict.result())
        except KeyboardInterrupt:
            session.interrupted = False
            if verdict and verdict.done() and (fault := verdict.exception()):
                session.output.log(f"{name} may still run")
                raise fault from None
            session.output.log(f"stopping {name}; press Ctrl-C again to return without waiting")
            invoke("stop", ["--wait", *shown])
        finally:
            over.set()


def _stop_after(session: Session, name: str, judges: Collection[str], over: Event) -> int:
    """Stop the project when one of the services has ended, and return its exit code."""
    began = time.monotonic()
    while (code := _exit_code(session, name, judges)) is None and not over.is_set():
        rest(began)
    try:
        session.call("/dms/node/deployment/shutdown", {"ID": name})
    except Refusal:
        if session.deployment(name)["status"] not in (*TERMINAL, "ShuttingDown"):  # else it ends by itself
            raise
    while session.deployment(name)["status"] not in TERMINAL and not over.is_set():
        rest(began)
    return EXIT_FAILED if code is None else code


def _exit_code(session: Session, name: str, services: Collection[str]) -> int | None:
    """Return the exit code of the first of the services that has ended; None while all run."""
    document = session.deployment(name)
    rows = [
        row for row in instances(session, document["id"]) if (row.get("copy_of") or row["name"]) in services
    ]
    ended = sorted(
        (row for row in rows if row["status"] not in UNENDED), key=lambda row: row["ended_at"] or ""
    )
    if not ended:
        return EXIT_FAILED if document["status"] in TERMINAL else None
    return EXIT_FAILED if ended[0]["exit_code"] is None else ended[0]["exit_code"]
