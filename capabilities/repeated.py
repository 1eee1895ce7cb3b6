"""Queries that run often: for every request, for every step of a deployment, or every few seconds.

Django builds the SQL of a query anew each time, which takes ten times as long as the database needs to answer it. That
was more than half of the processor time of a deployment, and most of what a site at rest did.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from copy import copy
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import update_wrapper
from typing import Any, Generic, TypeVar, TypeVarTuple
from uuid import UUID

from django.core.exceptions import EmptyResultSet
from django.db import connections
from django.db.models import QuerySet

Row = TypeVar("Row")
Arguments = TypeVarTuple("Arguments")
# For each type of parameter, values that no query contains. They show where an argument ends up in the SQL.
STAND_INS: dict[type, Callable[[int], Any]] = {
    str: "stand-in {}".format,
    int: lambda number: 2_000_000_000 + number,
    UUID: lambda number: UUID(int=1 + number),
    # No two are the same distance apart, and rounding changes each.
    datetime: lambda number: datetime(1971, 1, 1, tzinfo=UTC) + timedelta(days=1.414213) * (1 + number) ** 2,
}
# Makes a parameter of the SQL from the arguments of a call.
Parameter = Callable[[Sequence[Any]], Any]


@dataclass(frozen=True, slots=True)
class _Compiled:
    """A query with stand-ins, and all that Django has derived from it."""

    rows: QuerySet[Any, Any]
    compiler: Any
    sql: str
    parameters: tuple[Parameter, ...]

    def run(self, arguments: Sequence[Any]) -> list[Any]:
        """Return the rows for these arguments. Django reads them as always; only its compiler has nothing to do."""
        statement = self.sql, tuple(parameter(arguments) for parameter in self.parameters)
        compiler = copy(self.compiler)
        compiler.connection = connections[compiler.using]  # each thread has its own
        compiler.as_sql = lambda: statement
        rows = self.rows.all()
        rows.query.get_compiler = lambda *_, **__: compiler  # type: ignore[method-assign]
        return list(rows)


class Repeated(Generic[*Arguments, Row]):
    """Decorates a function that returns a query. A call returns the list of its rows, and the SQL is built only once.

    Texts, whole numbers, UUIDs and moments are parameters: the function may only compare columns with them, or with a
    moment at a fixed distance. Any other argument, such as None, True or an empty text, chooses a query of its own.
    """

    def __init__(self, build: Callable[[*Arguments], QuerySet[Any, Row]]) -> None:
        update_wrapper(self, build)
        self._build: Callable[..., QuerySet[Any, Row]] = build
        self._compiled: dict[Hashable, _Compiled | None] = {}

    def __call__(self, *arguments: *Arguments) -> list[Row]:
        """Return the rows of the query."""
        connection = connections["default"]
        shape = tuple(type(one) if _is_parameter(one) else one for one in arguments)
        # Django refuses to lock rows outside a transaction, while it compiles.
        key = (connection.vendor, connection.in_atomic_block, shape)
        if key not in self._compiled:
            self._compiled[key] = self._compile(arguments)
        compiled = self._compiled[key]
        return list(self._build(*arguments)) if compiled is None else compiled.run(arguments)

    def first(self, *arguments: *Arguments) -> Row | None:
        """Return the first row of the query, or None. The query itself limits how many the database reads."""
        return next(iter(self(*arguments)), None)

    def _compile(self, arguments: Sequence[Any]) -> _Compiled | None:
        """Build the query with two sets of stand-ins. The parameters that differ come from the arguments."""
        ones, others = _stand_ins(arguments, 0), _stand_ins(arguments, len(arguments))
        rows = self._build(*ones).all()
        compiler: Any = rows.query.get_compiler(rows.db)
        try:
            sql, first = compiler.as_sql()
            same, second = self._build(*others).query.get_compiler(rows.db).as_sql()
        except EmptyResultSet:  # such as a filter by an empty list
            return None
        if sql != same:
            raise TypeError(f"the SQL of {self._build.__name__} depends on the value of a parameter")
        # This one is never opened. The connection of this thread must be free to go when the thread ends.
        compiler.connection = connections.create_connection(rows.db)
        converters = compiler.get_converters([column for column, *_ in compiler.select[: compiler.col_count]])
        compiler.get_converters = lambda _: converters
        found = (self._parameter(*pair, ones, others) for pair in zip(first, second, strict=True))
        return _Compiled(rows, compiler, sql, tuple(found))

    def _parameter(self, first: Any, second: Any, ones: Sequence[Any], others: Sequence[Any]) -> Parameter:
        """Return how to make the parameter that is `first` for the arguments `ones`, and `second` for `others`."""
        # PostgreSQL's wrappers of JSON values differ from each other even if the values do not.
        if getattr(first, "obj", first) == getattr(second, "obj", second):
            return lambda _: first
        for place, one in enumerate(ones):
            if _is_parameter(one):
                make = _maker(place, one, first)
                if make(ones) == first and make(others) == second:
                    return make
        raise TypeError(f"{self._build.__name__} changes an argument before it compares: {first!r}")


def _is_parameter(argument: object) -> bool:
    return type(argument) in STAND_INS and argument != ""


def _stand_ins(arguments: Sequence[Any], begin: int) -> list[Any]:
    numbered = enumerate(arguments, begin)
    return [STAND_INS[type(one)](number) if _is_parameter(one) else one for number, one in numbered]


def _maker(place: int, stand_in: Any, parameter: Any) -> Parameter:
    """Return the function that would make `parameter` from the argument at `place`, which was `stand_in`."""
    if isinstance(stand_in, UUID) and isinstance(parameter, str):
        return lambda arguments: arguments[place].hex
    if isinstance(stand_in, datetime) and (moment := _moment(parameter)):
        distance = moment - stand_in
        return lambda arguments: connections["default"].ops.adapt_datetimefield_value(
            arguments[place] + distance
        )
    return lambda arguments: arguments[place]


def _moment(value: Any) -> datetime | None:
    try:
        found = value if isinstance(value, datetime) else datetime.fromisoformat(value)
    except (TypeError, ValueError):
        return None
    return found if found.tzinfo else found.replace(tzinfo=UTC)
