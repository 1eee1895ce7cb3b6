"""Small input costs little. The tests count calls, scanned characters and bytes, and never seconds."""

import cProfile
import json
import tracemalloc
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import pytest

from capabilities.rules.refusal import Refusal
from deployments.app_templates.rules import extract_template_values, parse_template
from deployments.bids.rules.request import RequestedEnsemble
from deployments.compose.project.dotenv import read_dotenv
from deployments.compose.translation import translate_compose
from deployments.ensemble.parse import parse_ensemble
from deployments.images.dockerfile import (
    DockerfileError,
    Instruction,
    format_engine_line,
    parse_stages,
)
from deployments.secrets.rules.registries import list_dockerfile_registries
from tests.support.placeholders import resolve_text

pytestmark = pytest.mark.ci


def calls(work: Callable[[], object]) -> int:
    with cProfile.Profile() as profile:
        work()
    return sum(entry.callcount for entry in profile.getstats())


def peak_bytes(work: Callable[[], object]) -> int:
    tracemalloc.start()
    try:
        with suppress(Refusal, DockerfileError):
            work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def services(count: int, **members: Any) -> dict[str, Any]:
    return {f"s{number}": {"image": "x"} | members for number in range(count)}


def project(found: dict[str, Any], **files: str) -> object:
    return translate_compose(json.dumps({"services": found}), files=files.get, environ={"K": "x" * 60_000})


MANY = [f"v{number}:/{number}" for number in range(300)]
DOUBLING = "ARG A0=xxxxxxxx\n" + "".join(f"ARG A{n + 1}=$A{n}$A{n}\n" for n in range(23))
EXPANDING: dict[str, Callable[[], object]] = {
    "port ranges": lambda: project(services(1, ports=["20000-20999"] * 200)),
    "ports of copies": lambda: project(services(1, ports=["20000-20999"], scale=100)),
    "variables of copies": lambda: project(services(5, environment=["A=$K"], scale=100)),
    "copies that wait for copies": lambda: project(
        services(5, scale=100, depends_on=[f"t{n}" for n in range(5)])
        | {f"t{n}": {"image": "x", "scale": 100} for n in range(5)}
    ),
    "volumes of others": lambda: project(
        {"a": {"image": "x", "volumes": MANY}} | services(1, volumes_from=["a"] * 1000)
    ),
    "a variable many times in a value": lambda: project(services(1, user="$K" * 1000)),
    "a variable in many values": lambda: project(services(1, environment=[f"A{n}=$K" for n in range(1000)])),
    "a variable in many lines": lambda: project(
        services(1, env_file="e"), e="".join(f"A{n}=.$K\n" for n in range(1000))
    ),
    "placeholders in a value": lambda: resolve_text("a: " + "${K}" * 1000, Path(), {"K": "x" * 60_000}),
    "placeholders in many values": lambda: resolve_text("- ${K}\n" * 1000, Path(), {"K": "x" * 60_000}),
    "arguments of a Dockerfile": lambda: parse_stages(DOUBLING, {}),
}


@pytest.mark.parametrize("case", EXPANDING)
def test_a_few_kilobytes_never_take_much_memory(case: str) -> None:
    assert peak_bytes(EXPANDING[case]) < 20_000_000


def addresses(count: int) -> list[str]:
    return [f"10.0.{number >> 8}.{number & 255}:20000" for number in range(count)]


def node_with(**members: Any) -> object:
    allocations: dict[str, Any] = {f"allocation-{number}": {} for number in range(50)}
    return parse_ensemble(json.dumps({"allocations": allocations, "nodes": {"n": members}}))


def bid_request(count: int) -> object:
    sizes = {"cpu": {"cores": 1}, "ram": {"size": 1}, "disk": {"size": 1}}
    one = {
        "type": "task",
        "executor": "docker",
        "resources": sizes,
        "execution": {"type": "docker", "image": "x"},
    }
    names = [f"a{number}" for number in range(count // 4)]
    ports = [{"public": 0, "private": 1, "allocation": "a0"}] * count
    tree = {"allocations": dict.fromkeys(names, one), "nodes": {"n": {"allocations": names, "ports": ports}}}
    return RequestedEnsemble.from_ensemble(parse_ensemble(json.dumps(tree)).require_ensemble())


GROWING: dict[str, Callable[[int], object]] = {
    "many allocations beside many ports": bid_request,
    "one port on many addresses": lambda n: node_with(
        allocations=["a"], ports=[{"public": one, "private": 1, "allocation": "a"} for one in addresses(n)]
    ),
    "one port on many addresses in compose": lambda n: project(
        services(1, ports=[f"{one}:1" for one in addresses(n)])
    ),
}


@pytest.mark.parametrize("case", GROWING)
def test_four_times_the_input_is_at_most_five_times_the_work(case: str) -> None:
    assert calls(lambda: GROWING[case](2000)) < 5 * calls(lambda: GROWING[case](500))


def test_misspelt_names_cost_bounded_work_each() -> None:
    def work(count: int) -> int:
        return calls(lambda: node_with(allocations=["allocation-x"] * count))

    assert work(400) - work(300) < 100 * 200


def test_extends_of_a_large_service_hits_the_size_limit_before_copying() -> None:
    def work(count: int) -> int:
        base = {"base": {"image": "x", "x-large": [1] * 5000}}
        return calls(lambda: project(base | services(count, extends="base")))

    assert work(400) < 1.5 * work(100)


def test_file_referenced_by_many_services_counts_towards_the_limit_each_time() -> None:
    def work(count: int) -> int:
        return calls(lambda: project(services(count, env_file="e"), e="\n" * 60_000))

    assert work(40) < 1.5 * work(10)


class Scanned(str):
    """A text that adds up how many characters `count` looks at."""

    characters = 0

    def removeprefix(self, prefix: str, /) -> Self:
        return self

    def replace(self, *_: Any, **__: Any) -> Self:
        return self

    def count(self, part: str, start: Any = 0, end: Any = None, /) -> int:
        self.characters += len(self[start:end])
        return super().count(part, start, end)


def test_dotenv_lines_are_counted_in_a_single_pass() -> None:
    text = Scanned("".join(f"A{number}=1\n" for number in range(2000)))
    assert len(read_dotenv(text)) == 2000
    assert 0 < text.characters <= len(text)


def test_pathological_texts_cause_no_regex_backtracking() -> None:
    """Square work on these would run into the time-out of the test."""
    form = parse_template(
        "t", "a: [{{ a }},{{ b }},{{ c }},{{ d }}]\n", {"fields": {name: {} for name in "abcd"}}
    )
    assert extract_template_values(form, "a: [" + "," * 19_000) is None
    assert list_dockerfile_registries("\n" * 1_000_000 + "x\nFROM --platform=a ghcr.io/b") == ["ghcr.io"]
    assert format_engine_line(Instruction(1, "LABEL", "a=b" + " \\" * 400_000)) == "LABEL a=b"
    assert resolve_text("[" * 1_000_000 + "${A}", Path(), {}).startswith("[[[")
