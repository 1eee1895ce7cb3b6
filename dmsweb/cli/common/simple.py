"""Declares verbs that invoke one behavior and print a sentence or a table; with --json, they print its answer.

    @verb("unblock", help="Unblock a site.", group=peers)
    @click.argument("did")
    @says("/dms/node/peers/unblock", DID="did")
    def unblock(answer: answers.BlockResponse) -> str:
        return f"unblocked {answer['DID']}"

Each further keyword is a member of the request, with the parameter of the verb that fills it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from inspect import signature
from typing import Any

from dmsweb.cli.common.output import NOTHING, Output, table
from dmsweb.cli.common.session import Session, about

# A row of a table: its cells by their headers.
Cells = dict[str, str]
Run = Callable[..., None]


def says(path: str, **members: str) -> Callable[[Callable[..., str | None]], Run]:
    """Invoke `path` and print the sentence that the function returns; one that has more to say writes to `out`.

    The function gets what it names: `answer`, `out`, and parameters of the verb.
    """

    def declare(tell: Callable[..., str | None]) -> Run:
        def run(session: Session, **values: object) -> None:
            answer = session.call(path, _request(members, values))

            def people(out: Output) -> None:
                known = values | {"answer": answer, "out": out}
                if sentence := tell(**{name: known[name] for name in signature(tell).parameters}):
                    out.line(sentence)

            session.show(answer, people)

        return run

    return declare


def lists(
    path: str, rows: str, *, empty: str = NOTHING, paged: bool = False, **members: str
) -> Callable[[Callable[[Any], Cells]], Run]:
    """Invoke `path` and print a table of its member `rows`, or else `empty`. The function makes the cells."""

    def declare(cells_of: Callable[[Any], Cells]) -> Run:
        def run(session: Session, **values: object) -> None:
            request = _request(members, values)
            answer = session.whole(path, rows, **request) if paged else session.call(path, request)

            def people(out: Output) -> None:
                cells = [cells_of(row) for row in answer[rows]]
                headers = list(cells[0]) if cells else []
                out.table(table(headers, [list(row.values()) for row in cells]), empty)

            session.show(answer, people)

        return run

    return declare


def _request(members: Mapping[str, str], values: Mapping[str, object]) -> dict[str, object]:
    request = {member: values[name] for member, name in members.items()}
    return about(str(request.pop("Node", "")), request)
