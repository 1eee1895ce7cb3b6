"""Real answers agree with docs/openapi.json, and no request fails the site. Schemathesis writes and judges them.

A release tries a sample of the operations, and a soak all. DMS_API_SEED generates different requests.
"""

import contextlib
import json
import os
import random
import traceback
import unittest
from collections import Counter
from collections.abc import Iterator
from functools import cache
from typing import Any
from urllib.parse import quote, urlencode

import hypothesis
import pytest
import requests
import schemathesis
from django.test import Client
from schemathesis import GenerationMode
from schemathesis.specs.openapi import checks

from tests.support.examples import get_search_length, get_search_seed, is_soak
from tests.support.require import ROOT
from tests.support.rotation import rotate
from tests.support.web.access_matrix import roll_back_changes
from tests.support.web.generated_requests import (
    Rows,
    block_outside_access,
    create_rows_of_every_kind,
    read_body,
)

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases="__all__")]
DOCUMENT = json.loads((ROOT / "docs" / "openapi.json").read_text(encoding="utf-8"))
CHECKS = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]
SEED = int(os.environ.get("DMS_API_SEED", get_search_seed()))
SLICES = 24
# Values that match their types, and that databases, clocks or encodings cannot hold.
EDGES: dict[str, list[Any]] = {
    "string": [
        "a\x00",
        "\ud800",
        "x" * 5000,
        "9" * 30,
        "",
        "²",
        "0001-01-01T00:00:00Z",
        "9999-12-31",
        "[",
        "1e999",
    ],
    "integer": [2**31, 2**63 - 1, 10**30, -(10**30), 0],
    "number": [1e308, 1e15, -1e308, 5e-324, "inf", "nan"],
    "array": [["x" * 5000], [""], [2**64], [{}], [{"a": None}]],
    "object": [{"x" * 5000: "x"}, {'"': "'"}, {"": ""}, {"a": 1e308}, {"a": []}],
}


class Judge:
    """Sends requests as the administrator, takes back what they change, and keeps what was wrong."""

    def __init__(self, rows: Rows, log: pytest.LogCaptureFixture) -> None:
        self.rows, self.log = rows, log
        self.client = Client(headers={"authorization": f"Bearer {rows.token}"}, raise_request_exception=False)
        self.faults: dict[str, str] = {}
        self.statuses: Counter[tuple[str, int]] = Counter()

    def send(self, operation: Any, keys: dict[str, Any], query: Any, body: Any) -> None:
        """Send one request and check its answer. The address and JSON are written here, to carry any character."""
        path = operation.path.format_map({name: _quoted(str(key)) for name, key in keys.items()})
        address = f"{path}?{urlencode(query or {}, doseq=True, errors='surrogatepass')}"
        data = json.dumps(body, default=str) if isinstance(body, dict | list | str | int | float) else ""
        self.log.clear()
        with roll_back_changes():
            answer = self.client.generic(operation.method.upper(), address, data, "application/json")
            content = read_body(answer)
        self.statuses[operation.label, answer.status_code] += 1
        sent = requests.Request(operation.method, "http://testserver/").prepare()
        headers = {name.lower(): [value] for name, value in answer.items()}
        response = schemathesis.Response(answer.status_code, headers, content, sent, 0.0, verify=False)
        try:
            # 502 to 504 say that another site or a part of this one is away.
            assert answer.status_code != 500, self._cause()
            # A name that is empty or has a slash may make the address that of another operation.
            if answer.status_code >= 400 or all(str(key) and "/" not in str(key) for key in keys.values()):
                operation.Case(path_parameters=keys).validate_response(response, checks=CHECKS)
        except (AssertionError, BaseExceptionGroup) as error:
            said = getattr(error, "exceptions", [error])[0]
            what = f"{operation.label} {answer.status_code} {' '.join(str(said).partition('assert ')[0].split()):.400}"
            self.faults.setdefault(what, f"{address:.150} {data:.300}")

    def _cause(self) -> str:
        """Return the logged exception with the last places in the product that it passed."""
        errors = [record.exc_info[1] for record in self.log.records if record.exc_info]
        frames = [one for one in traceback.extract_tb(errors[0].__traceback__) if ".venv" not in one.filename]
        return (
            f"{errors[0]!r:.150} {[f'{os.path.relpath(one.filename)}:{one.lineno}' for one in frames[-2:]]}"
        )

    def told(self) -> str:
        """Return each fault with the first request that caused it."""
        return "\n".join(f"{what}\n    {request}" for what, request in self.faults.items())

    def keys(self, operation: Any) -> dict[str, str]:
        """Return the parts of the address that name a real row."""
        kind = operation.path.split("/")[3]
        if operation.label in ("DELETE /api/v1/deployments/{id}/", "POST /api/v1/deployments/{id}/start/"):
            kind = "ended"
        return {parameter.name: self.rows.keys[kind] for parameter in operation.path_parameters}

    def real(self, operation: Any, body: Any) -> Any:
        """Return the body with real names in the members that it has."""
        if not isinstance(body, dict):
            return body
        values = self.rows.members(operation.path)
        return {name: values.get(name.lower().replace("_", ""), value) for name, value in body.items()}


def _quoted(text: str) -> str:
    return quote(text, safe="", errors="surrogatepass")


@cache
def all_operations() -> list[Any]:
    return [found.ok() for found in schemathesis.openapi.from_dict(DOCUMENT).get_all_operations()]


@pytest.fixture
def operations() -> list[Any]:
    return all_operations()


@pytest.fixture(params=rotate(range(SLICES), 1, others=pytest.mark.soak))
def some_operations(request: pytest.FixtureRequest) -> list[Any]:
    """A slice of the operations, so that no single test takes many minutes."""
    return all_operations()[request.param :: SLICES]


@pytest.fixture
def judge(people: Any, tmp_path: Any, caplog: pytest.LogCaptureFixture) -> Iterator[Judge]:
    with block_outside_access(tmp_path):
        yield Judge(create_rows_of_every_kind(people), caplog)


def resolved(schema: dict[str, Any]) -> dict[str, Any]:
    name = schema.get("$ref", "").rpartition("/")[2]
    return DOCUMENT["components"]["schemas"][name] if name else schema


def described(operation: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the schemas of an operation's query and body, both as objects."""
    raw = DOCUMENT["paths"][operation.path][operation.method.lower()]
    query = {one["name"]: one["schema"] for one in raw.get("parameters", ()) if one["in"] == "query"}
    body = raw.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
    return {"type": "object", "properties": query}, resolved(body)


def least(schema: dict[str, Any]) -> Any:
    """Return a small value of a schema: an object has its required members."""
    schema = resolved(schema.get("anyOf", [schema])[0])
    if "enum" in schema:
        return schema["enum"][0]
    if schema.get("type") == "object":
        return {name: least(schema["properties"][name]) for name in schema.get("required", ())}
    return {"string": "a", "array": [], "boolean": False, "integer": 1, "number": 1}.get(schema.get("type"))


def at_the_edges(schema: dict[str, Any], base: Any) -> Iterator[Any]:
    """Yield `base` with one member at any depth replaced by an edge of its type."""
    for choice in map(resolved, schema.get("anyOf", [schema])):
        if "properties" in choice:
            whole = base if isinstance(base, dict) else least(choice)
            for name, member in choice["properties"].items():
                yield from (whole | {name: value} for value in at_the_edges(member, whole.get(name)))
        else:
            yield from EDGES.get(str(choice.get("type")), ())


def test_every_operation_answers_a_plain_request_as_documented(judge: Judge, operations: list[Any]) -> None:
    for operation in operations:
        query = {"run": "going"} if operation.path.endswith("/comparison/") else {}
        body = judge.real(operation, least(described(operation)[1]))
        judge.send(operation, judge.keys(operation), query, body)
    assert judge.told() == "", judge.told()
    read = {one.label for one in operations if one.method.lower() == "get"}
    done = {label for label, status in judge.statuses if status < 300}
    downloads = {f"GET /api/v1/{kind}/{{id}}/results/" for kind in ("allocations", "deployments")}
    downloads |= {
        "GET /api/v1/allocations/{id}/results/checkpoint/chunks/",
        "GET /api/v1/allocations/{id}/results/chunks/",
        "GET /api/v1/allocations/{id}/results/manifest/",
        "GET /api/v1/allocations/{id}/results/copy/",
        "GET /api/v1/allocations/{id}/results/copy/content/",
        "GET /api/v1/allocations/{id}/results/newest/content/",
        "GET /api/v1/deployments/{id}/results/earlier/",
        *(f"GET /api/v1/code/{part}" for part in ("", "archive/", "difference/")),
    }
    assert read - done == downloads, "the site needs a row for it"
    assert len(done) > len(operations) * 0.6, sorted(judge.statuses)


def test_schema_titles_are_unique() -> None:
    titles = Counter(schema.get("title", name) for name, schema in DOCUMENT["components"]["schemas"].items())
    assert [title for title, count in titles.items() if count > 1] == []


def test_requests_that_once_caused_server_errors_are_handled(judge: Judge, operations: list[Any]) -> None:
    """Generated requests have found these: a huge offset, half of a surrogate pair, and an empty file."""
    for operation in operations:
        keys, (query, body) = judge.keys(operation), described(operation)
        if "offset" in query["properties"]:
            judge.send(operation, keys, {"offset": 10**30}, None)
        base = judge.real(operation, least(body))
        for name in {"Name", "Ensemble", "ensemble", "Offset"} & body.get("properties", {}).keys():
            for edge in (10**30,) if name == "Offset" else ("\ud800", ""):
                judge.send(operation, keys, {}, base | {name: edge})
    assert judge.told() == "", judge.told()
    assert judge.statuses.total() > 50


@pytest.mark.release
def test_boundary_values_cause_no_server_error(judge: Judge, some_operations: list[Any]) -> None:
    asked = []
    for operation in some_operations:
        keys, (query, body) = judge.keys(operation), described(operation)
        base = judge.real(operation, least(body))
        asked += [(operation, {name: edge}, {}, base) for name in keys for edge in EDGES["string"]]
        asked += [(operation, keys, one, base) for one in at_the_edges(query, {})]
        asked += [(operation, keys, {}, one) for one in at_the_edges(body, base)]
    for one in random.Random(SEED).sample(asked, get_search_length(len(asked))):
        judge.send(*one)
    assert judge.told() == "", judge.told()


@pytest.mark.release
@pytest.mark.parametrize("mode", rotate(list(GenerationMode), 1, others=pytest.mark.soak))
@pytest.mark.sqlite
def test_generated_requests_cause_no_server_error(
    judge: Judge, some_operations: list[Any], mode: GenerationMode
) -> None:
    # A short search takes fewer operations, not fewer examples: the first examples are the trivial ones.
    chosen = random.Random(f"{SEED} {mode}").sample(some_operations, get_search_length(len(some_operations)))
    for operation in chosen:
        _generate(judge, operation, mode)
    assert judge.told() == "", judge.told()
    with_members = {one.label for one in chosen if any(schema.get("properties") for schema in described(one))}
    assert with_members <= {label for label, _ in judge.statuses}


def _generate(judge: Judge, operation: Any, mode: GenerationMode) -> None:
    @hypothesis.seed(SEED)
    @hypothesis.settings(
        max_examples=30 if is_soak() else 2,
        database=None,
        phases=[hypothesis.Phase.generate],
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(operation.as_strategy(generation_mode=mode))
    def send(case: Any) -> None:
        judge.send(operation, case.path_parameters or {}, case.query, case.body)
        real = judge.keys(operation), case.query, judge.real(operation, case.body)
        if real != (case.path_parameters or {}, case.query, case.body):
            judge.send(operation, *real)

    # An operation without parameters has no invalid requests.
    with contextlib.suppress(hypothesis.errors.Unsatisfiable, unittest.SkipTest):
        send()
