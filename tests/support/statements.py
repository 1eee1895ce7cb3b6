"""Builds random statements of any kind, for property tests."""

import dataclasses
from datetime import UTC, datetime, timedelta
from enum import Enum
from types import UnionType
from typing import get_args, get_origin, get_type_hints

from capabilities.rules.statements import PlainText, Statement

# Words of the product's own sentences, markup, and what looks like a command or an id.
AWKWARD_NAMES = (
    "worker",
    "ensemble",
    "orchestrator",
    "allocation",
    "nodes",
    "the node",
    "provisioning",
    "completed",
    "volume",
    "start",
    "here.txt",
    "node1.web",
    "queued: yes",
    "a, b; c",
    "<b>&amp;</b>",
    'it\'s "quoted" \\n',
    "{name} %s",
    "`ticks`",
    "./dms logs web",
    "f" * 64,
    "Größe 训练",
)


def build_random_statement(statement_type, rng, choose_text):
    """Fill each field by its type. Texts come from `choose_text`, except ids, which a sentence may shorten."""

    def build_value(expected, field_name):
        if isinstance(expected, UnionType):
            return rng.choice([None, build_value(get_args(expected)[0], field_name)])
        if get_origin(expected) is tuple:
            return tuple(build_value(get_args(expected)[0], field_name) for _ in range(rng.randint(1, 3)))
        if expected is Statement:
            return PlainText(choose_text())
        if dataclasses.is_dataclass(expected):
            hints = get_type_hints(expected)
            return expected(
                **{
                    field.name: build_value(hints[field.name], field.name)
                    for field in dataclasses.fields(expected)
                }
            )
        if issubclass(expected, Enum):
            return rng.choice(list(expected))
        if expected is str:
            is_id = field_name == "id" or field_name.endswith(("_id", "_ids"))
            return f"{rng.getrandbits(128):032x}" if is_id else choose_text()
        if expected is datetime:
            return datetime(2027, 1, 1, tzinfo=UTC) + timedelta(seconds=rng.randrange(10**7))
        return {bool: rng.random() < 0.5, int: rng.choice([1, 2, 17, 4096]), float: rng.uniform(1, 9000)}[
            expected
        ]

    return build_value(statement_type, "")
