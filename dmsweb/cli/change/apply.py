"""`apply`: creates a deployment, or makes its next version."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import click

from deployments.spec.ensemble.parse import has_schedule
from dmsweb.cli.accounts.consent import machines, own_machines_option
from dmsweb.cli.change.following import UPDATE, How, carry_out, change_options, tell_plan
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.deploy import submit
from dmsweb.cli.deployment.source import Source, source_options, text_of
from dmsweb.cli.files.uploads import Uploads
from dmsweb.cli.files.volume_backups import volumes_save
from dmsweb.cli.run.schedule import schedule_set


@verb(
    "apply",
    help="Create a deployment, or change it to its next version. It shows the difference first, and replaces only "
    "what differs.",
)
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
@own_machines_option
@change_options
def apply(
    session: Session,
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    name: str,
    base: int | None,
    pull: bool,
    strict: bool,
    backup: bool,
    own_machines: bool,
    how: How,
) -> None:
    """Invoke /dms/node/deployment/update/plan, and then /dms/node/deployment/update or /dms/node/deployment/new."""
    uploads = Uploads(site=session)
    text, warnings = text_of(session, Source(files, profiles, env_files), uploads, strict=strict)
    uploads.upload(session)  # the site compares the contents of files
    payload: dict[str, object] = {"Ensemble": text, "Pull": pull, **machines(own=own_machines)}
    if has_schedule(text):
        if base or pull or backup or how.canary:
            raise click.UsageError(
                "a schedule has no versions, so it excludes --backup, --base, --canary and --pull"
            )
        payload = {"Ensemble": text, "Name": name, "Replace": True, "DeadlineSeconds": how.deadline}
        schedule_set(session, payload | machines(own=own_machines) | {"DryRun": how.dry_run}, yes=how.yes)
        return
    apply_text(session, name, payload, warnings, how, base=base, backup=backup)


def apply_text(
    session: Session,
    name: str,
    payload: dict[str, object],
    warnings: Sequence[Mapping[str, object]],
    how: How,
    *,
    base: int | None = None,
    backup: bool = False,
) -> None:
    """Show the plan for an ensemble whose files are uploaded, and make the version or the deployment."""
    plan = session.call("/dms/node/deployment/update/plan", payload | {"Name": name})
    tell_plan(session, plan, how)
    if plan["ID"]:
        if backup and plan["Changed"]:
            volumes_save(session, plan["ID"])
        payload |= {"EnsembleID": plan["ID"]} | ({"BaseVersion": base} if base else {})
        carry_out(session, UPDATE, payload, plan, how)
        return
    if base:
        raise click.UsageError(f"--base names a version, but you have no deployment called {plan['Name']}")
    payload.pop("Recreate", None)
    payload |= {"Name": plan["Name"], "Note": how.note, "DeadlineSeconds": how.deadline}
    submit(session, payload, warnings, yes=how.yes, timeout=how.timeout if how.wait else None)
