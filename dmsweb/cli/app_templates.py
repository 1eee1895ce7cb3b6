"""`template`: deploys a template, and manages those that a site takes from Git repositories."""

import tempfile
from pathlib import Path
from typing import Final

import click

from deployments.app_templates.rules import summarize_template_names
from dmsweb.cli.common.behavior_commands import Cells, call_and_print, call_and_print_table
from dmsweb.cli.common.command_line import invoke_command
from dmsweb.cli.common.deploy_options import on_option
from dmsweb.cli.common.impact import confirm
from dmsweb.cli.common.output import build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group, make_yes_option
from dmsweb.cli.files.folder_option import FolderOrRepository, include_option
from dmsweb.client import answers
from dmsweb.client.selection.upload import UploadOptions
from dmsweb.client.uploads.ensemble_file import require_self_contained_ensemble
from dmsweb.client.uploads.repository import FETCH_S
from dmsweb.client.uploads.upload import prepare_upload, upload_or_fetch_folder
from node.actors.rules.headers import AFFECTS_WORK

template = create_command_group("template", help="Deploy a template, or add templates from Git repositories.")
TEMPLATES: Final = "/dms/node/deployment/list/templates"
FILL: Final = "/dms/node/deployment/plan/template"
TRIAL_DIGEST: Final = "0" * 64
# The form takes the values of these kinds on a line each, or as words.
SEPARATORS: Final = {"variables": "\n", "paths": " ", "mounts": " "}


@cli_command("show", help="List the templates, or the fields of one.", group=template)
@click.argument("name", default="")
@click.option(
    "--search", default="", metavar="WORDS", help="List those with these words in name, description or tags."
)
@click.option("--group", default="", help="List those of this group.")
def show(session: Session, name: str, search: str, group: str) -> None:
    if not name:
        response = session.call(TEMPLATES, {"Search": search, "Group": group})
        cells = [
            [
                summary["Name"],
                summary["Group"],
                ". ".join(filter(None, (_describe_obstacle(summary), summary["About"]))),
            ]
            for summary in response["Templates"]
        ]
        templates_table = build_table(("template", "group", "about"), cells)
        session.show(
            response, lambda out: out.print_listing(templates_table, empty="the site has no such templates")
        )
        return
    view = _fetch_template(session, name)
    rows = [
        [
            _format_option_name(field),
            field["Default"] or "(required)" * field["Required"],
            ". ".join(
                text for text in (field["Label"], field["Description"]) if text not in ("", field["Name"])
            ),
        ]
        for field in view["Fields"]
    ]
    session.show(view, lambda out: out.print_listing(build_table(("option", "default", "about"), rows)))


@cli_command(
    "deploy",
    help="Deploy a template. Its fields are options, which `site template show NAME` lists; "
    "those of `deploy` work, too.",
    group=template,
    context_settings={"ignore_unknown_options": True},
)
@click.argument("name")
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[--FIELD VALUE]...")
@click.option("--print", "only_print", is_flag=True, help="Print the ensemble, and deploy nothing.")
@click.option(
    "--update",
    is_flag=True,
    help="Change your deployment of that name, as `apply` does. Values that you gave before stay. It asks "
    "before it discards edits, or takes new defaults.",
)
@click.option(
    "--sleep-after",
    default="",
    metavar="TIME",
    help="Scale to zero: sleep after this idle time, such as 30m.",
)
@click.option(
    "--upload",
    metavar="FOLDER",
    help="Run it in a copy of this folder, at /work. The address of a Git repository works, too.",
)
@include_option
@on_option
@make_yes_option("Do not ask before an update discards edits or takes new defaults.")
def deploy(
    session: Session,
    name: str,
    words: tuple[str, ...],
    only_print: bool,
    update: bool,
    sleep_after: str,
    upload: str | None,
    include: tuple[str, ...],
    on: str,
) -> None:
    """Let the site fill the template, and go on as `deploy`."""
    fields = _fetch_template(session, name)["Fields"]
    options = [
        click.Option([_format_option_name(field), f"field{index}"], multiple=True)
        for index, field in enumerate(fields)
    ]
    reader = click.Command(name, params=[*options], add_help_option=False)
    read = reader.make_context(name, list(words), ignore_unknown_options=True, allow_extra_args=True)
    values = {
        field["Name"]: SEPARATORS[field["Kind"]].join(field_values)
        if field["Kind"] in SEPARATORS
        else field_values[-1]
        for index, field in enumerate(fields)
        if (field_values := read.params[f"field{index}"])
    }
    # A template's own field keeps its option.
    field_names = {field["Name"] for field in fields}
    if on and "on" in field_names:
        values["on"], on = on, ""
    if upload is not None and "upload" in field_names:
        values["upload"], upload = upload, None
    if include and "include" in field_names:
        values["include"], include = ",".join(include), ()
    request: dict[str, object] = {"Name": name, "Values": values, "Update": update, "SleepAfter": sleep_after}
    if on:
        request["On"] = on
    if upload is not None:
        folder = FolderOrRepository().convert(upload, None, None)
        session.call(FILL, request | {"Folder": TRIAL_DIGEST})  # a mistake must not cost a long upload
        request["Folder"], _ = upload_or_fetch_folder(
            session, prepare_upload(session, folder, UploadOptions(include=include))
        )
    response = session.call(FILL, request)
    if only_print:
        session.show(response, response["Ensemble"].rstrip())
        return
    require_self_contained_ensemble(content := response["Ensemble"].encode())
    for text in response["Differences"]:
        session.output.log(f"differs: {text}")
    for url in response["Addresses"]:
        session.output.log(f"web address: {url}")
    if changes := response["UnaskedChanges"]:
        session.output.log("\n".join(("the template replaces edits or earlier defaults:", *changes)))
        if "--dry-run" not in read.args:
            # A script goes on: nothing is deleted, because `rollback` brings the present version back.
            confirm(session, "No option asks for these changes. Continue?", code=AFFECTS_WORK)
    with tempfile.TemporaryDirectory() as scratch:
        (file := Path(scratch, "template.yaml")).write_bytes(content)
        invoke_command("apply" if update else "deploy", ["-f", str(file), *read.args])


def _fetch_template(session: Session, name: str) -> answers.TemplateView:
    """Return a template, and warn of what it needs."""
    if not name:
        raise click.UsageError("the name of the template is empty")
    [view] = session.call(TEMPLATES, {"Name": name})["Templates"]
    if warning := _describe_obstacle(view):
        session.output.log(f"{view['Name']}: {warning}")
    return view


def _describe_obstacle(view: answers.TemplateView) -> str:
    if view["Obstacle"]:
        return f"Cannot work here: {view['Obstacle']}"
    return f"Needs an allowance: {', '.join(view['Allowances'])}" if view["Allowances"] else ""


def _format_option_name(field: answers.FieldView) -> str:
    """Return the option of a field. A variable keeps its spelling."""
    name = field["Name"]
    return f"--{name.replace('_', '-') if name.islower() else name}"


@cli_command("add", help="Add the templates of a repository, or bring them up to date.", group=template)
@click.argument("address", metavar="https://HOST/PATH.git[#BRANCH[:FOLDER]]")
def add(session: Session, address: str) -> None:
    response = session.call("/dms/node/template/add", {"Address": address}, timeout_s=FETCH_S)
    for text in response["Wrong"]:
        session.output.log(f"left out: {text}")
    session.show(response, f"{response['Name']}: {summarize_template_names(response['Templates'])}")


@cli_command("list", help="List the repositories from which the site has templates.", group=template)
@call_and_print_table("/dms/node/template/list", "Sources")
def listing(source: answers.TemplateSource) -> Cells:
    return {
        "name": source["Name"],
        "templates": summarize_template_names(source["Templates"]),
        "address": source["Address"],
        "commit": source["Commit"][:12],
    }


@cli_command("remove", help="Remove the templates of a repository; deployments stay.", group=template)
@click.argument("name")
@call_and_print("/dms/node/template/remove", Name="name")
def remove(answer: answers.TemplateSource) -> str:
    return f"the templates of {answer['Address']} are removed"
