"""`template`: deploys a template, and manages those that a site takes from Git repositories."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Final

import click

from deployments.spec.template.rules import summarize_template_names
from dmsweb.cli.common import answers
from dmsweb.cli.common.command_line import invoke
from dmsweb.cli.common.output import table
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import Cells, lists, says
from dmsweb.cli.files.repository import FETCH_S

template = verbs("template", help="Deploy a template, or add templates from Git repositories.")
TEMPLATES: Final = "/dms/node/deployment/list/templates"
# The form takes the values of these kinds on a line each, or as words.
JOINED: Final = {"variables": "\n", "paths": " ", "mounts": " "}


@verb("show", help="List the templates, or the fields of one.", group=template)
@click.argument("name", default="")
@click.option(
    "--search", default="", metavar="WORDS", help="List those with these words in name, description or tags."
)
@click.option("--group", default="", help="List those of this group.")
def show(session: Session, name: str, search: str, group: str) -> None:
    if not name:
        answer = session.call(TEMPLATES, {"Search": search, "Group": group})
        cells = [
            [one["Name"], one["Group"], ". ".join(filter(None, (_warning(one), one["About"])))]
            for one in answer["Templates"]
        ]
        listed = table(("template", "group", "about"), cells)
        session.show(answer, lambda out: out.listing(listed, empty="the site has no such templates"))
        return
    found = _template(session, name)
    rows = [
        [
            _option(one),
            one["Default"] or "(required)" * one["Required"],
            ". ".join(text for text in (one["Label"], one["Description"]) if text not in ("", one["Name"])),
        ]
        for one in found["Fields"]
    ]
    session.show(found, lambda out: out.listing(table(("option", "default", "about"), rows)))


@verb(
    "deploy",
    help="Deploy a template. Its fields are options, which `template show NAME` lists; those of `deploy` work, too.",
    group=template,
    context_settings={"ignore_unknown_options": True},
)
@click.argument("name")
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[--FIELD VALUE]...")
@click.option("--print", "only_print", is_flag=True, help="Print the ensemble, and deploy nothing.")
@click.option(
    "--update",
    is_flag=True,
    help="Change your deployment of that name, as `apply` does. Values that you gave before stay; in a compose "
    "template, the other fields take today's defaults.",
)
@click.option(
    "--sleep-after", default="", metavar="TIME", help="It sleeps after so long without use, such as 30m."
)
def deploy(
    session: Session, name: str, words: tuple[str, ...], only_print: bool, update: bool, sleep_after: str
) -> None:
    """Let the site fill the template, and go on as `deploy`."""
    fields = _template(session, name)["Fields"]
    options = [
        click.Option([_option(one), f"field{place}"], multiple=True) for place, one in enumerate(fields)
    ]
    reader = click.Command(name, params=[*options], add_help_option=False)
    read = reader.make_context(name, list(words), ignore_unknown_options=True, allow_extra_args=True)
    values = {
        one["Name"]: JOINED[one["Kind"]].join(given) if one["Kind"] in JOINED else given[-1]
        for place, one in enumerate(fields)
        if (given := read.params[f"field{place}"])
    }
    answer = session.call(
        "/dms/node/deployment/plan/template",
        {"Name": name, "Values": values, "Update": update, "SleepAfter": sleep_after},
    )
    if only_print:
        session.show(answer, answer["Ensemble"].rstrip())
        return
    for text in answer["Differences"]:
        session.output.log(f"differs: {text}")
    for url in answer["Addresses"]:
        session.output.log(f"web address: {url}")
    with tempfile.TemporaryDirectory() as folder:
        (file := Path(folder, "template.yaml")).write_text(answer["Ensemble"], encoding="utf-8")
        invoke("apply" if update else "deploy", ["-f", str(file), *read.args])


def _template(session: Session, name: str) -> answers.TemplateView:
    """Return a template, and warn of what it needs."""
    if not name:
        raise click.UsageError("the name of the template is empty")
    [view] = session.call(TEMPLATES, {"Name": name})["Templates"]
    if warning := _warning(view):
        session.output.log(f"{view['Name']}: {warning}")
    return view


def _warning(view: answers.TemplateView) -> str:
    if view["Obstacle"]:
        return f"Cannot work here: {view['Obstacle']}"
    return f"Needs an allowance: {', '.join(view['Allowances'])}" if view["Allowances"] else ""


def _option(field: answers.FieldView) -> str:
    """Return the option of a field. A variable keeps its spelling."""
    name = field["Name"]
    return f"--{name.replace('_', '-') if name.islower() else name}"


@verb("add", help="Add the templates of a repository, or bring them up to date.", group=template)
@click.argument("address", metavar="https://HOST/PATH.git[#BRANCH[:FOLDER]]")
def add(session: Session, address: str) -> None:
    answer = session.call("/dms/node/template/add", {"Address": address}, timeout_s=FETCH_S)
    for text in answer["Wrong"]:
        session.output.log(f"left out: {text}")
    session.show(answer, f"{answer['Name']}: {summarize_template_names(answer['Templates'])}")


@verb("list", help="List the repositories from which the site has templates.", group=template)
@lists("/dms/node/template/list", "Sources")
def listing(one: answers.TemplateSource) -> Cells:
    return {
        "name": one["Name"],
        "templates": summarize_template_names(one["Templates"]),
        "address": one["Address"],
        "commit": one["Commit"][:12],
    }


@verb("remove", help="Remove the templates of a repository; deployments stay.", group=template)
@click.argument("name")
@says("/dms/node/template/remove", Name="name")
def remove(answer: answers.TemplateSource) -> str:
    return f"the templates of {answer['Address']} are removed"
