"""Declares verbs that invoke one behavior and print a sentence or a table; with --json, they print its answer.

    @verb("unblock", help="Unblock a site.", group=peers)
    @click.argument("did")
    @says("/dms/node/peers/unblock", DID="did")
    def unblock(answer: answers.BlockResponse) -> str:
        return f"unblocked {answer['DID']}"

Each further keyword is a member of the request, with the parameter of the verb that fills it.
"""

from collections.abc import Callable, Mapping
from inspect import signature
from typing import Any

from dmsweb.cli.common.output import NOTHING, Output, build_table
from dmsweb.cli.common.session import Session, build_node_request

# A row of a table: its cells by their headers.
Cells = dict[str, str]
Run = Callable[..., None]


def call_and_print(path: str, **fields: str) -> Callable[[Callable[..., str | None]], Run]:
    """Invoke `path` and print the sentence that the function returns; one that has more to say writes to `out`.

    The function gets what it names: `answer`, `out`, and parameters of the verb.
    """

    def declare(describe: Callable[..., str | None]) -> Run:
        def run(session: Session, **values: object) -> None:
            response = session.call(path, _build_request(fields, values))

            def render(out: Output) -> None:
                arguments = values | {"answer": response, "out": out}
                if sentence := describe(**{name: arguments[name] for name in signature(describe).parameters}):
                    out.print_line(sentence)

            session.show(response, render)

        return run

    return declare


def call_and_print_table(
    path: str, rows: str, *, empty: str = NOTHING, paged: bool = False, **fields: str
) -> Callable[[Callable[[Any], Cells]], Run]:
    """Invoke `path` and print a table of its member `rows`, or else `empty`. The function makes the cells."""

    def declare(build_cells: Callable[[Any], Cells]) -> Run:
        def run(session: Session, **values: object) -> None:
            request = _build_request(fields, values)
            response = session.whole(path, rows, **request) if paged else session.call(path, request)

            def render(out: Output) -> None:
                cells = [build_cells(row) for row in response[rows]]
                headers = list(cells[0]) if cells else []
                out.print_table(build_table(headers, [list(row.values()) for row in cells]), empty)

            session.show(response, render)

        return run

    return declare


def _build_request(fields: Mapping[str, str], values: Mapping[str, object]) -> dict[str, object]:
    request = {field: values[name] for field, name in fields.items()}
    return build_node_request(str(request.pop("Node", "")), request)
