"""Every limit of the readers is in the manual, and the refusal of what is over it names its number."""

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from deployments.app_templates.compose.form import build_compose_template
from deployments.app_templates.compose.renderer import assess_template
from deployments.app_templates.services import FILES_MAX
from deployments.compose.translation import translate_compose
from deployments.ensemble import limits
from deployments.ensemble.parse import parse_ensemble
from deployments.images.dockerfile import DockerfileError, list_required_stages, parse_stages
from tests.support.placeholders import resolve_text
from tests.support.require import ROOT

MANUAL = {
    what: int(most.replace(",", ""))
    for page in ("docs/reference/numeric-limits.md", "docs/development/internal-limits.md")
    for most, what in re.findall(r"(?m)^\| ([0-9,]+) \| (.+?) \|", (ROOT / page).read_text())
}
DOCKER = {"type": "docker", "image": "x"}
SIZES = {"cpu": {"cores": 1}, "ram": {"size": 1}, "disk": {"size": 1}}


def ensemble(text: str) -> str:
    return "\n".join(f"{error.message}; {error.hint}" for error in parse_ensemble(text).errors)


def allocation(node: dict[str, Any] | None = None, **members: Any) -> str:
    one = {"type": "task", "executor": "docker", "resources": SIZES, "execution": DOCKER} | members
    return ensemble(
        json.dumps({"allocations": {"a": one}, "nodes": {"n": {"allocations": ["a"]} | (node or {})}})
    )


def project(root: dict[str, Any], **files: str) -> str:
    done = translate_compose(json.dumps(root), files=files.get, environ={"K": "x" * 1024})
    return "\n".join(problem.message for problem in (*done.errors, *done.not_carried))


def service(**members: Any) -> str:
    return project({"services": {"a": {"image": "x"} | members}})


def placeholders(levels: int) -> str:
    environ = {f"A{level}": f"${{A{level + 1}}}" for level in range(levels - 1)} | {f"A{levels - 1}": "end"}
    with pytest.raises(Refusal) as caught:
        resolve_text("a: ${A0}", Path(), environ)
    return caught.value.detail


def dockerfile(text: str) -> str:
    with pytest.raises(DockerfileError) as caught:
        list_required_stages(parse_stages(text, {}), "")
    return str(caught.value)


def repeated(values: int) -> str:
    return f"x-a: &a [{'1, ' * 1000}]\nx-b: [{'*a, ' * (values // 1000 + 1)}]\n"


def extending(levels: int) -> str:
    chain: dict[str, Any] = {f"s{level}": {"extends": f"s{level + 1}"} for level in range(levels)}
    return project({"services": chain | {f"s{levels}": {"image": "x"}}})


def templates(values: int) -> str:
    users = {f"a{number}": {"resources": "w"} for number in range(values // 1000 + 1)}
    return ensemble(json.dumps({"resources": {"w": {"x": [1] * 1000}}, "allocations": users}))


# What the readers say about an input with so many of the thing.
SAID: dict[str, Callable[[int], str]] = {
    "KiB in a file": lambda n: ensemble("#" * (n << 10)),
    "levels of maps and lists": lambda n: ensemble("[" * n + "]" * n),
    "aliases": lambda n: ensemble(f"a: &a 1\nb: [{'*a, ' * n}]"),
    "values after the expansion of aliases": lambda n: ensemble(repeated(n)),
    "values that `resources` and `volumes` of the root add": templates,
    "allocations": lambda n: ensemble(json.dumps({"allocations": dict.fromkeys(range(n), 1)})),
    "errors that are listed": lambda n: ensemble(json.dumps({"allocations": dict.fromkeys(range(n), 1)})),
    limits.PLACEHOLDER_ROUNDS.what: placeholders,
    "characters in the name of an image": lambda n: allocation(execution=DOCKER | {"image": "x" * n}),
    "characters in the `endpoint` of a health check": lambda n: allocation(
        healthcheck={"type": "http", "endpoint": "/" + "x" * (n - 1)}
    ),
    "characters in a path of `results`": lambda n: allocation(results=["x" * n]),
    "GPUs of an allocation": lambda n: allocation(resources=SIZES | {"gpus": [{}] * n}),
    "further disks of a virtual machine": lambda n: allocation(
        executor="vm", execution={"type": "vm", "image": "x", "disks": [{"size": 1}] * n}
    ),
    "`retry` of a task": lambda n: allocation(retry=n),
    "`retries` of a health check": lambda n: allocation(healthcheck={"type": "tcp", "port": 1, "retries": n}),
    "seconds of `start_period` and `start_interval`": lambda n: allocation(
        healthcheck={"type": "tcp", "port": 1, "start_period": f"{n}s"}
    ),
    "`max` of `restart`": lambda n: allocation(restart={"max": n}),
    "`redundancy` of a node": lambda n: allocation({"redundancy": n}),
    limits.PROJECT_VALUES.what: lambda n: translate_compose(repeated(n)).errors[0].message,
    limits.PROJECT_FILES.what: lambda n: project({"include": ["b"] * (n - 1)}, b="services: {}"),
    limits.PROJECT_DEPTH.what: extending,
    limits.SERVICE_REPLICAS.what: lambda n: service(scale=n),
    limits.PROJECT_REPLICAS.what: lambda n: project(
        {"services": {f"s{k}": {"image": "x"} for k in range(n)}}
    ),
    limits.PORT_RANGE.what: lambda n: service(ports=[f"1-{n}"]),
    limits.PROJECT_PORTS.what: lambda n: service(ports=["1-1000"] * (n // 1000) + [f"1-{n % 1000}"]),
    limits.SERVICE_GPUS.what: lambda n: service(gpus=[{"device_ids": list(range(n))}]),
    limits.PROJECT_NOTES.what: lambda n: service(ports=["none"] * n),
    limits.PROJECT_TEXTS.what: lambda n: project(
        {"services": {"a": {"image": "x", "configs": ["c"]}}, "configs": {"c": {"content": "x" * n}}}
    ),
    limits.DEFAULTS_DEPTH.what: lambda n: service(user="${A:-" * n + "}" * n),
    limits.INSERTED.what: lambda n: service(user="$K" * (n // 1024 + 1)),
    limits.FILE_VARIABLES.what: lambda n: project(
        {"services": {"a": {"image": "x", "env_file": "e"}}}, e="A=$K\n" * (n // 1024 + 1)
    ),
    limits.TEMPLATE_VARIABLES.what: lambda n: (
        assess_template(
            build_compose_template(
                "a", json.dumps({"services": {"a": {"environment": [f"A{k}" for k in range(n - 1)]}}})
            )
        ).obstacle
    ),
    limits.COMMAND.what: lambda n: service(command="x" * n),
    limits.DOCKERFILE_STAGES.what: lambda n: dockerfile("FROM x\n" * n),
    limits.DOCKERFILE_ARGUMENTS.what: lambda n: dockerfile("FROM x\n" + "ARG A\n" * n),
    limits.DOCKERFILE_OPTIONS.what: lambda n: dockerfile(f"FROM x\nCOPY {'--link ' * n} a b"),
}


def test_the_manual_has_every_limit_with_its_number() -> None:
    declared = {one.what: one.most for one in vars(limits).values() if isinstance(one, limits.ParserLimit)}
    declared["files in a repository of templates"] = FILES_MAX
    assert declared.items() <= MANUAL.items()
    assert MANUAL.keys() == SAID.keys() | declared.keys()


@pytest.mark.parametrize("what", SAID)
def test_exceeding_a_documented_limit_gives_an_error_with_that_limit(what: str) -> None:
    said = SAID[what](MANUAL[what] + 1).replace(",", "")
    assert re.search(rf"(?<![0-9]){MANUAL[what]}(?![0-9])", said), said[:500]
