"""Refusals: which check failed, where, and what would pass.

Every refusal in the product is an instance of `Refusal`. It becomes an RFC 9457 problem document (REST), a signed error
reply (actors), a sentence (pages) or an exit code (command line).
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, TypedDict

DETAIL_MAX: Final = 1_000


class ReasonDocument(TypedDict, total=False):
    """A failed check in a problem document. One about a file has its `line` and `column`."""

    check: str
    message: str
    path: str
    needed: str
    available: str
    hint: str
    oversize: str
    oversize_advice: str
    shortage_cause: str
    subject: str
    peer: str
    file: str
    line: int
    column: int


class ProblemDocument(TypedDict, total=False):
    """A refusal as JSON, after RFC 9457. Some refusals have further fields."""

    type: str
    title: str
    status: int
    detail: str
    hint: str
    errors: list[ReasonDocument]


class OversizeScope(StrEnum):
    """Which machines could not meet a demand even if they were empty."""

    THIS_MACHINE = "this_machine"
    ALL_MACHINES = "all_machines"


@dataclass(frozen=True, slots=True)
class Oversize:
    """A demand exceeds the hardware. `advice` says what would fit."""

    scope: OversizeScope
    advice: str

    def describe(self) -> str:
        """Return the hint of the failed check."""
        if self.scope is OversizeScope.ALL_MACHINES:
            return f"no machine is this large: {self.advice}"
        return f"this machine is too small: {self.advice}"

    def document(self) -> dict[str, str]:
        """Return the members that it adds to a failed check."""
        return {"oversize": self.scope.value, "oversize_advice": self.advice}


@dataclass(frozen=True, slots=True)
class Reason:
    """A failed check: its name (`check`), the field or object (`path`), and what would pass (`hint`).

    `shortage_cause` says who or what holds the missing capacity. The message says that too.
    """

    check: str
    message: str
    path: str = ""
    needed: str = ""
    available: str = ""
    hint: str = ""
    oversize: Oversize | None = None
    shortage_cause: str = ""

    def document(self) -> dict[str, str]:
        """Return the reason as a JSON object without its empty members."""
        fields = ("check", "message", "path", "needed", "available", "hint", "shortage_cause")
        document = {name: value for name in fields if (value := getattr(self, name))}
        return document | self.oversize.document() if self.oversize else document


class Refusal(Exception):
    """The exception of every failed check.

    `code` is a stable name in snake_case (the last segment of the problem's type), and `status` an HTTP status.
    `detail` is a sentence for people, and `hint` says what to do. `reasons` lists each failed check.
    """

    def __init__(
        self,
        code: str,
        detail: str,
        *,
        status: int = 400,
        hint: str = "",
        reasons: tuple[Reason, ...] = (),
        **members: Any,
    ) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail
        self.status = status
        self.hint = hint
        self.reasons = reasons
        self.members = members

    def __reduce__(self) -> tuple[object, ...]:
        """Support pickle and copy. By default they would call the constructor with `args`, which fits no subclass."""
        return _restore_refusal, (type(self), self.args), self.__dict__

    @staticmethod
    def from_problem(problem: object, code: str = "refused", detail: str = "it was refused") -> Refusal:
        """Return the refusal in a problem document of somebody else, which may lack any member or be none at all."""
        fields = problem if isinstance(problem, dict) else {}
        status = fields.get("status")
        return Refusal(
            str(fields.get("type", "")).rpartition(":")[2] or code,
            str(fields.get("detail", detail))[:DETAIL_MAX],
            status=status if isinstance(status, int) else 409,
            hint=str(fields.get("hint", ""))[:DETAIL_MAX],
        )

    @property
    def detail_with_hint(self) -> str:
        """The detail with the hint, for pages."""
        return f"{self.detail}. {self.hint}".strip()

    def to_problem(self) -> dict[str, Any]:
        """Return the RFC 9457 problem document."""
        document: dict[str, Any] = {
            "type": f"urn:dms:problem:{self.code}",
            "title": self.code.replace("_", " "),
            "status": self.status,
            "detail": self.detail,
        }
        if self.hint:
            document["hint"] = self.hint
        if self.reasons:
            document["errors"] = [reason.document() for reason in self.reasons]
        return document | self.members


def _restore_refusal(refusal_class: type[Refusal], args: tuple[object, ...]) -> Refusal:
    refusal = refusal_class.__new__(refusal_class)
    refusal.args = args
    return refusal


def describe_value(value: object) -> str:
    """Return a refused value in the terms of JSON. Lists and objects may hold secrets, so they are only named."""
    if isinstance(value, Mapping):
        return "an object"
    if isinstance(value, list | tuple):
        return "a list"
    if value is None or isinstance(value, bool):
        return json.dumps(value)
    return repr(value) if isinstance(value, str) else str(value)


def not_found(what: str, key: object) -> Refusal:
    """Return the refusal for an object that does not exist or that the caller may not see."""
    return Refusal("not_found", f"{what} {key} not found", status=404)
