"""`template`: deploys a template, and manages those that a site takes from Git repositories."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Final

import click

from capabilities.rules.refusal import Refusal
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
def show(session: Session, name: str) -> None:
    if not name:
        answer = session.call(TEMPLATES)
        listed = table(("template", "about"), [[one["Name"], one["About"]] for one in answer["Templates"]])
        session.show(answer, lambda out: out.listing(listed, empty="the site has no templates"))
        return
    found = _template(session, name)
    rows = [
        [_option(one), one["Default"], ". ".join(filter(None, (one["Label"], one["Description"])))]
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
def deploy(session: Session, name: str, words: tuple[str, ...], only_print: bool) -> None:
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
    answer = session.call("/dms/node/deployment/plan/template", {"Name": name, "Values": values})
    if only_print:
        session.show(answer, answer["Ensemble"].rstrip())
        return
    with tempfile.TemporaryDirectory() as folder:
        (file := Path(folder, "template.yaml")).write_text(answer["Ensemble"], encoding="utf-8")
        invoke("deploy", ["-f", str(file), *read.args])


def _template(session: Session, name: str) -> answers.TemplateView:
    found = {one["Name"]: one for one in session.call(TEMPLATES)["Templates"]}
    if name not in found:
        raise Refusal("not_found", f"there is no template {name}", hint=f"the site has {', '.join(found)}")
    return found[name]


def _option(field: answers.FieldView) -> str:
    return f"--{field['Name'].replace('_', '-')}"


@verb("add", help="Add the templates of a repository, or bring them up to date.", group=template)
@click.argument("address", metavar="https://HOST/PATH.git[#BRANCH[:FOLDER]]")
def add(session: Session, address: str) -> None:
    answer = session.call("/dms/node/template/add", {"Address": address}, timeout_s=FETCH_S)
    for text in answer["Wrong"]:
        session.output.log(f"left out: {text}")
    session.show(answer, f"{answer['Name']}: {', '.join(answer['Templates'])}")


@verb("list", help="List the repositories from which the site has templates.", group=template)
@lists("/dms/node/template/list", "Sources")
def listing(one: answers.TemplateSource) -> Cells:
    return {
        "name": one["Name"],
        "templates": ", ".join(one["Templates"]),
        "address": one["Address"],
        "commit": one["Commit"][:12],
    }


@verb("remove", help="Remove the templates of a repository; deployments stay.", group=template)
@click.argument("name")
@says("/dms/node/template/remove", Name="name")
def remove(answer: answers.TemplateSource) -> str:
    return f"the templates of {answer['Address']} are removed"
