"""`template`: the templates that a site takes from Git repositories."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import click

from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.files.repository import FETCH_S

template = verbs("template", help="Add templates for new deployments from Git repositories.")


@verb("add", help="Add the templates of a repository, or bring them up to date.", group=template)
@click.argument("address", metavar="https://HOST/PATH.git[#BRANCH[:FOLDER]]")
def add(session: Session, address: str) -> None:
    """Invoke /dms/node/template/add."""
    answer = session.call("/dms/node/template/add", {"Address": address}, timeout_s=FETCH_S)
    for text in answer["Wrong"]:
        session.output.log(f"left out: {text}")
    session.show(answer, lambda out: out.line(f"{answer['Name']}: {', '.join(answer['Templates'])}"))


@verb("list", help="List the repositories from which the site has templates.", group=template)
def listing(session: Session) -> None:
    """Invoke /dms/node/template/list."""
    answer = session.call("/dms/node/template/list")
    session.show(answer, lambda out: _sources(out, answer["Sources"]))


@verb("remove", help="Remove the templates of a repository; deployments stay.", group=template)
@click.argument("name")
def remove(session: Session, name: str) -> None:
    """Invoke /dms/node/template/remove."""
    answer = session.call("/dms/node/template/remove", {"Name": name})
    session.show(answer, lambda out: out.line(f"the templates of {answer['Address']} are removed"))


def _sources(out: Output, sources: Iterable[Mapping[str, Any]]) -> None:
    rows = [[one["Name"], ", ".join(one["Templates"]), one["Address"], one["Commit"][:12]] for one in sources]
    out.table(table(["name", "templates", "address", "commit"], rows))
