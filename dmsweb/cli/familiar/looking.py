"""`compose config`, `port` and `top`: the verbs of Compose that only look."""

from __future__ import annotations

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.command_line import MARK, invoke
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import meant, typed_project
from dmsweb.cli.deployment.services import chosen, full_name, instances

# Few images have `ps`. This needs a shell and `tr`, and leaves out the shell itself.
PROCESSES = (
    r"""printf '%-7s %s\n' PID CMD; for p in /proc/[0-9]*; do [ "${p#/proc/}" = $$ ] && continue; """
    r"""c=$(tr '\0' ' ' <"$p/cmdline") 2>/dev/null && [ -n "$c" ] && printf '%-7s %s\n' "${p#/proc/}" "$c"; done; :"""
)


@verb(
    "config",
    help="Print the project's files as one, with the values of their variables. Needs no running site.",
)
@click.option("--services", "section", flag_value="services", help="Only name the services.")
@click.option("--volumes", "section", flag_value="volumes", help="Only name the volumes.")
@click.option("--quiet", "-q", is_flag=True, help="Only check the files.")
def config(session: Session, section: str | None, quiet: bool) -> None:
    """Print the merged files without the services of other profiles. Short forms stay as they are written."""
    import yaml

    from deployments.spec.ensemble.text.tree import tree_to_json
    from dmsweb.cli.deployment.source import Source, text_of
    from dmsweb.cli.files.uploads import Uploads

    project = typed_project()
    text_of(session, Source(project.files, project.profiles, project.env_files), Uploads(), strict=False)
    outline = project.outline(session)
    model = tree_to_json(outline.tree) if outline.tree else {}
    model = {"name": project.name or outline.name} | {key: one for key, one in model.items() if key != "name"}
    model["services"] = {
        name: one for name, one in model.get("services", {}).items() if name not in outline.unchosen
    }
    if section:
        names = list(model.get(section) or ())
        session.show(names, lambda out: out.line("\n".join(names)) if names else None)
    elif not quiet:
        session.show(
            model, lambda out: out.line(yaml.safe_dump(model, sort_keys=False, allow_unicode=True).rstrip())
        )


@verb("port", help="Print the public port to which a port of a service is bound on its machine.")
@click.argument("service")
@click.argument("private", type=click.IntRange(1, 65_535), metavar="PORT")
@click.option(
    "--protocol", type=click.Choice(["tcp", "udp"]), default="tcp", show_default=True, help="Its protocol."
)
def port(session: Session, service: str, private: int, protocol: str) -> None:
    """Print ADDRESS:PORT."""
    name = meant(session, "")
    rows = chosen(instances(session, session.deployment(name)["id"]), [service])
    bound = (one for row in rows if row["status"] == "running" for one in row["ports"])
    if (
        found := next(
            (one for one in bound if (one["private"], one["protocol"]) == (private, protocol)), None
        )
    ) is None:
        hint = f"{DMS} forward {name} {service} {private} reaches it without one"
        raise Refusal(
            "no_port", f"{service} has no public port for {private}/{protocol}", status=404, hint=hint
        )
    address = found.get("address") or "0.0.0.0"  # noqa: S104 - it only names the address
    session.show(
        found, lambda out: out.line(f"{f'[{address}]' if ':' in address else address}:{found['public']}")
    )


@verb("top", help="List the processes of the running services. Each needs a shell for that.")
@click.argument("services", nargs=-1)
def top(session: Session, services: tuple[str, ...]) -> None:
    """Run a shell in each of them that reads /proc."""
    rows = chosen(instances(session, session.deployment(meant(session, ""))["id"]), services)
    worst = 0
    for row in (row for row in rows if row["status"] == "running"):
        if not session.json:
            session.output.line(row["name"])
        try:
            invoke("exec", [full_name(row), "-T", MARK, "sh", "-c", PROCESSES])
        except click.exceptions.Exit as end:
            worst = max(worst, end.exit_code)
    session.exit(worst)
