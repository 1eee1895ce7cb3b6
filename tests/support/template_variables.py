"""Fails a test that renders an undefined variable, unless the template is in devtools/frontend_exemptions.txt.

Django's own setting, `string_if_invalid`, applies to all templates or none, and misses loops and conditions.
"""

import inspect
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest
from django.template.base import FilterExpression, Node, Variable, VariableDoesNotExist
from django.template.context import BaseContext
from django.template.defaulttags import FirstOfNode, IfNode

from capabilities.rules.product import ROOT
from devtools.frontend import TEMPLATES, read_exemptions

FALLBACK_FILTERS = {"default", "default_if_none"}


@contextmanager
def forbid_undefined_variables() -> Iterator[list[str]]:
    """Collect undefined variables, and fail at the end. Django would swallow an exception inside a condition."""
    problems: list[str] = []
    original_resolve = Variable.resolve

    def resolve(variable: Variable, context: BaseContext) -> object:
        try:
            return original_resolve(variable, context)
        except VariableDoesNotExist as error:
            node = _find_caller(Node)
            if node and _is_checked(node) and not _is_optional(node, error):
                path = Path(node.origin.name).relative_to(ROOT)
                problems.append(f"{path}:{node.token.lineno}: {variable} is undefined")
            raise

    with patch.object(Variable, "resolve", resolve):
        yield problems
    if problems:
        pytest.fail("\n".join(dict.fromkeys(problems)), pytrace=False)


def _find_caller(kind: type) -> object | None:
    """Return the innermost instance of the class that has a method on the call stack."""
    frame = inspect.currentframe()
    while frame and not issubclass(type(frame.f_locals.get("self")), kind):
        frame = frame.f_back
    return frame.f_locals["self"] if frame else None


def _is_checked(node: Node) -> bool:
    if not hasattr(node, "origin"):
        return False
    path = Path(node.origin.name)
    return path.is_relative_to(TEMPLATES) and path not in read_exemptions()


def _is_optional(node: Node, error: VariableDoesNotExist) -> bool:
    """Allow a condition or a fallback to test for a missing key. A missing attribute of an object is a typo."""
    container = error.params[1]
    if not (
        container is None or container == "" or isinstance(container, BaseContext | Mapping | list | tuple)
    ):
        return False
    if isinstance(node, IfNode | FirstOfNode):
        return True
    expression = _find_caller(FilterExpression)
    return bool(expression) and any(
        function.__name__ in FALLBACK_FILTERS for function, _ in expression.filters
    )


@pytest.fixture(autouse=True)
def undefined_template_variables() -> Iterator[list[str]]:
    with forbid_undefined_variables() as problems:
        yield problems
