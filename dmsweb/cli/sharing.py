"""`share`: the people and the team who may see, use or manage a deployment."""

import click

from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command


@cli_command(
    "share", help="Let a person or a team see, use or manage a deployment. Without WITH, show who may."
)
@click.argument("deployment", shell_complete=complete_deployment_names)
@click.argument("name", metavar="[WITH]", required=False, default="")
@click.option(
    "--may",
    "level",
    type=click.Choice(["see", "use", "manage"]),
    help="Default: as it is, or see for somebody new.",
)
@click.option("--stop", is_flag=True, help="End the sharing with this person or team.")
@click.option("--leave", is_flag=True, help="Give up a deployment that somebody shares with you.")
def share(session: Session, deployment: str, name: str, level: str | None, stop: bool, leave: bool) -> None:
    """Invoke /dms/node/deployment/share, or /dms/node/deployment/share/leave."""
    if leave:
        if name or stop:
            raise click.UsageError("--leave takes only the deployment; --stop ends the sharing with others")
        left = session.call("/dms/node/deployment/share/leave", {"ID": deployment})
        session.show(left, f"{left['Name']} is no longer shared with you")
        return
    if stop and not name:
        raise click.UsageError("--stop needs the name of a person or a team")
    payload = {"ID": deployment, "With": name}
    if name and not stop:
        payload["Level"] = level or _fetch_current_level(session, deployment, name) or "see"
    response = session.call("/dms/node/deployment/share", payload)

    def render(out: Output) -> None:
        rows = [
            [grantee["Name"], "team" if grantee["Team"] else "person", grantee["Level"]]
            for grantee in response["Shared"]
        ]
        out.print_table(build_table(["shared with", "", "may"], rows), f"{deployment} is shared with nobody")

    session.show(response, render)


def _fetch_current_level(session: Session, deployment: str, name: str) -> str | None:
    grantees = session.call("/dms/node/deployment/share", {"ID": deployment})["Shared"]
    return next((grantee["Level"] for grantee in grantees if grantee["Name"].lower() == name.lower()), None)
