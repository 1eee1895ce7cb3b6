"""A grid of named values. Each combination is a task, and the last name changes fastest."""

import csv
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice, product
from typing import Final, Self

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal

NAMES_MAX: Final = 16
VALUE_MAX: Final = 400
FORMAT_HINT: Final = (
    'write NAME=VALUE,VALUE, such as RATE=0.1,0.01; put a value with a comma into "double quotes"'
)
# A shell expands `${NAME}`, and a template engine `{{NAME}}`.
_PLACEHOLDER: Final = re.compile(r"(?<![${])\{(\w+)\}")


@dataclass(frozen=True, slots=True)
class ParameterGrid:
    """Each name with its values. It is false without names."""

    axes: Sequence[tuple[str, Sequence[str]]] = ()

    @classmethod
    def parse(cls, texts: Iterable[str]) -> Self:
        """Read texts such as `RATE=0.1,0.01`. Raise Refusal."""
        axes: dict[str, list[str]] = {}
        for text in texts:
            name, equals, values_text = text.partition("=")
            if not (equals and re.fullmatch("[A-Za-z_][A-Za-z0-9_]{0,63}", name)):
                raise build_invalid_array_refusal(
                    f"{text[:30]!r} does not begin with the name of a variable", FORMAT_HINT
                )
            if name.startswith("DMS_"):
                raise build_invalid_array_refusal(
                    f"{name} begins with DMS_, as the site's own variables do", "choose another name"
                )
            if name in axes:
                raise build_invalid_array_refusal(
                    f"the grid has {name} twice", "list all its values in one place"
                )
            axes[name] = _parse_values(name, values_text)
        if len(axes) > NAMES_MAX:
            raise build_invalid_array_refusal(
                f"a grid has at most {NAMES_MAX} names", "a file can have a line for each task"
            )
        return cls(list(axes.items()))

    def __bool__(self) -> bool:
        return bool(self.axes)

    @property
    def size(self) -> int:
        """The number of combinations."""
        return math.prod(len(values) for _, values in self.axes)

    def format_axes(self) -> list[str]:
        """Return texts from which `parse` reads this grid."""
        return [f"{name}={','.join(map(_quote_value, values))}" for name, values in self.axes]

    def get_combination(self, index: int) -> dict[str, str]:
        """Return the combination of a task."""
        chosen = []
        for name, values in reversed(self.axes):
            index, place = divmod(index, len(values))
            chosen.append((name, values[place]))
        return dict(reversed(chosen))

    def measure_added_chars(self, words: Iterable[str]) -> int:
        """Return how many characters the longest values put into the words of a command."""
        longest = {name: max(map(len, values)) for name, values in self.axes}
        return sum(longest.get(name, 0) for word in words for name in _PLACEHOLDER.findall(word))

    def expand_words(self, words: Iterable[str]) -> list[str]:
        """Return the words of a command, each in all the forms that it has in the tasks."""
        expanded: list[str] = []
        for word in words:
            used = {name: values for name, values in self.axes if name in _PLACEHOLDER.findall(word)}
            combinations = islice(product(*used.values()), NUMBERS.array_tasks_max)
            expanded += (fill_placeholders(word, dict(zip(used, row, strict=True))) for row in combinations)
        return expanded


def fill_placeholders(word: str, values: Mapping[str, str]) -> str:
    """Return a word of a command with the value for each `{NAME}`. Other braces stay text."""
    return _PLACEHOLDER.sub(lambda match: values.get(match[1], match[0]), word)


def _quote_value(value: str) -> str:
    return '"' + value.replace('"', '""') + '"'


def _parse_values(name: str, values_text: str) -> list[str]:
    if re.search("[\0\r\n\ud800-\udfff]", values_text):
        raise build_invalid_array_refusal(
            f"a value of {name} is no line of text", "a value is UTF-8 without NUL and line breaks"
        )
    try:
        values = next(csv.reader([values_text], strict=True, skipinitialspace=True))
    except csv.Error:
        raise build_invalid_array_refusal(f"the values of {name} cannot be told apart", FORMAT_HINT) from None
    if not values:
        raise build_invalid_array_refusal(f"{name} has no values", FORMAT_HINT)
    if max(map(len, values)) > VALUE_MAX:
        raise build_invalid_array_refusal(
            f"a value of {name} has more than {VALUE_MAX} characters", "let it name an uploaded file"
        )
    return values


def build_invalid_array_refusal(problem: str, hint: str) -> Refusal:
    """Return the refusal of an array that is described wrongly."""
    return Refusal("invalid_array", problem, status=422, hint=hint)
