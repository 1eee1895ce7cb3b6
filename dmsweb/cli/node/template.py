"""`template`: the templates that a site takes from Git repositories."""

from __future__ import annotations

import click

from dmsweb.cli.common import answers
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import Cells, lists, says
from dmsweb.cli.files.repository import FETCH_S

template = verbs("template", help="Add templates for new deployments from Git repositories.")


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
