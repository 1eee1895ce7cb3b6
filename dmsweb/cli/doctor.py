"""`doctor`: checks the machine of a site, or a laptop's connections to the sites that it uses."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import click

from capabilities.rules.product import CLIENT_ONLY, DMS
from dmsweb.cli.common.output import EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, cli_command, use_saved_login
from dmsweb.client.errors import NO_SITE_HINT
from dmsweb.client.saved_login import SavedLogin, list_joined_sites
from dmsweb.launch.check_result import CheckResult
lazy from dmsweb.cli.launch.doctor import check_site_machine
lazy from dmsweb.client.agent.diagnosis import check_joined_site

NOT_JOINED = CheckResult(
    "sites",
    False,
    "this computer has joined no site",
    "it cannot run work",
    NO_SITE_HINT,
    needed=True,
)


@cli_command(
    "doctor",
    help="Check what this machine lacks, what effect that has, and how to fix it. On a laptop, check each step of "
    "its connections.",
    chooses_site=True,
)
@click.option("--gpu", "compute", is_flag=True, help="Also run a small computation on each free NVIDIA card.")
def doctor(session: Session, compute: bool) -> None:
    """Examine the machine. Exit with code 1 only if its site cannot start, or a laptop cannot use one of its sites."""
    if CLIENT_ONLY or (not session.home.has_site and list_joined_sites(session.home)):
        checks = _check_laptop(session)
    else:
        session.use_local_site(f"{DMS} doctor")
        checks = check_site_machine(session, compute=compute)
    is_unfit = any(check.needed and not check.ok for check in checks)
    document = {"ok": not is_unfit, "checks": [check.document() for check in checks]}
    session.show(document, partial(_print_checks, checks))
    if is_unfit:
        session.exit(EXIT_FAILED)


def _check_laptop(session: Session) -> list[CheckResult]:
    is_site_named = bool(session.url)
    use_saved_login(session)
    if is_site_named:
        logins = list(session.sites) or [SavedLogin(session.url, session.token)]
    else:
        logins = [*session.sites, *list_joined_sites(session.home)]
    with ThreadPoolExecutor() as pool:
        steps = pool.map(partial(check_joined_site, session.home), dict.fromkeys(logins))
    # All sites share the first steps.
    return list(dict.fromkeys(check for checks in steps for check in checks)) or [NOT_JOINED]


def _print_checks(checks: list[CheckResult], out: Output) -> None:
    for check in checks:
        out.print_line(f"{'ok ' if check.ok else '-- '} {check.name:<16} {check.detail}")
        if not check.ok:
            out.print_line(f"{'':20} effect: {check.cost}")
            out.print_line(f"{'':20} fix:    {check.hint}")
