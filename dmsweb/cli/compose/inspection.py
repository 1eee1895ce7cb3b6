"""`compose config`, `port` and `top`: the verbs of Compose that only look."""

from typing import Any

import click
lazy import yaml

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.command_line import END_OF_OPTIONS, invoke_command
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.project import load_project_outline, resolve_deployment_name
from dmsweb.cli.deployments.project_options import get_project_options
from dmsweb.client.instances import fetch_instances, filter_instances_by_name, format_full_name
lazy from deployments.ensemble.text.tree import tree_to_json
lazy from dmsweb.cli.deployments.source import SourceOptions, load_ensemble_text
lazy from dmsweb.client.uploads.uploads import Uploads

# Few images have `ps`. This needs a shell and `tr`, and leaves out the shell itself.
PROCESSES = (
    r"""printf '%-7s %s\n' PID CMD; for p in /proc/[0-9]*; do [ "${p#/proc/}" = $$ ] && continue; """
    r"""c=$(tr '\0' ' ' <"$p/cmdline") 2>/dev/null && [ -n "$c" ] && printf '%-7s %s\n' "${p#/proc/}" "$c"; done; :"""
)


@cli_command(
    "config",
    help="Print the project's files as one, with the values of their variables. Needs no running site.",
)
@click.option("--services", "section", flag_value="services", help="Only name the services.")
@click.option("--volumes", "section", flag_value="volumes", help="Only name the volumes.")
@click.option("--quiet", "-q", is_flag=True, help="Only check the files.")
def config(session: Session, section: str | None, quiet: bool) -> None:
    """Print the merged files without the services of other profiles. Short forms stay as they are written."""
    project = get_project_options()
    load_ensemble_text(
        session, SourceOptions(project.files, project.profiles, project.env_files), Uploads(), strict=False
    )
    outline = load_project_outline(session, project)
    model: dict[str, Any] = tree_to_json(outline.tree) if outline.tree else {}
    model = {"name": project.name or outline.name} | {
        key: value for key, value in model.items() if key != "name"
    }
    model["services"] = {
        name: definition
        for name, definition in model.get("services", {}).items()
        if name not in outline.unchosen
    }
    if section:
        names = list(model.get(section) or ())
        session.show(names, lambda out: out.print_line("\n".join(names)) if names else None)
    elif not quiet:
        session.show(
            model,
            lambda out: out.print_line(yaml.safe_dump(model, sort_keys=False, allow_unicode=True).rstrip()),
        )


@cli_command("port", help="Print the public port to which a port of a service is bound on its machine.")
@click.argument("service")
@click.argument("private", type=click.IntRange(1, 65_535), metavar="PORT")
@click.option(
    "--protocol", type=click.Choice(["tcp", "udp"]), default="tcp", show_default=True, help="Its protocol."
)
def port(session: Session, service: str, private: int, protocol: str) -> None:
    """Print ADDRESS:PORT."""
    name = resolve_deployment_name(session, "")
    rows = filter_instances_by_name(fetch_instances(session, session.deployment(name)["id"]), [service])
    bound = (mapping for row in rows if row["status"] == "running" for mapping in row["ports"])
    if (
        published := next(
            (
                mapping
                for mapping in bound
                if (mapping["private"], mapping["protocol"]) == (private, protocol)
            ),
            None,
        )
    ) is None:
        hint = f"{DMS} deployments forward {name} {service} {private} reaches it without one"
        raise Refusal(
            "no_port", f"{service} has no public port for {private}/{protocol}", status=404, hint=hint
        )
    address = published.get("address") or "0.0.0.0"  # noqa: S104 - it only names the address
    session.show(
        published,
        lambda out: out.print_line(f"{f'[{address}]' if ':' in address else address}:{published['public']}"),
    )


@cli_command("top", help="List the processes of the running services. Each needs a shell for that.")
@click.argument("services", nargs=-1)
def top(session: Session, services: tuple[str, ...]) -> None:
    """Run a shell in each of them that reads /proc."""
    rows = filter_instances_by_name(
        fetch_instances(session, session.deployment(resolve_deployment_name(session, ""))["id"]), services
    )
    worst = 0
    for row in (row for row in rows if row["status"] == "running"):
        if not session.json:
            session.output.print_line(row["name"])
        try:
            invoke_command("exec", [format_full_name(row), "-T", END_OF_OPTIONS, "sh", "-c", PROCESSES])
        except click.exceptions.Exit as end:
            worst = max(worst, end.exit_code)
    session.exit(worst)
