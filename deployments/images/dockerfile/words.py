"""Splits an instruction into words, and puts the values of variables into them.

The rules resemble those of a shell. Nothing is split after a variable got its value, and no command runs.
"""

import re
from collections.abc import Mapping
from typing import Final

from deployments.ensemble import limits

NESTED_MAX: Final = 50
# So many steps of matching a pattern count like one inserted character.
STEPS_A_CHARACTER: Final = 100
_WORD: Final = re.compile(r"""(?:[^\s"'\\]+|\\.?|"(?:[^"\\]+|\\.?)*+"?|'[^']*'?)++""", re.DOTALL)
_NAME: Final = re.compile(r"\d+|[@*#?$!-]|\w+")
_OPERATOR: Final = re.compile(r":?[-+?]|##?|%%?|//?|\}")
_ORDINARY: Final = re.compile(r"""[^$\\"'}/]+""")
_PLAIN: Final = re.compile(r"[\w./:@+-]+", re.ASCII)


class ExpansionError(ValueError):
    """A word cannot be read. The text says why."""


def split_instruction_words(text: str) -> list[str]:
    """Return the words of a text, still with their quotes and backslashes."""
    return _WORD.findall(text)


def quote_literal(text: str) -> str:
    """Return a word that the engine reads as exactly this text. Its lines cannot hold a line break."""
    if _PLAIN.fullmatch(text):
        return text
    return '"' + re.sub(r'(["\\$])', r"\\\1", text).replace("\n", " ") + '"'


class Expansion:
    """Expands the words of one instruction. They share one limit, so that a short text cannot take much memory."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self._inserted = 0
        self._text, self._at, self._quotes = "", 0, True

    def expand_word(self, text: str) -> str:
        """Return a word with the values of its variables, and without its quotes. Raise ExpansionError."""
        self._text, self._at, self._quotes = text, 0, True
        return self._read_until("", 0)

    def expand_heredoc(self, text: str) -> str:
        """Return the same for a here-document, in which quotes are ordinary characters."""
        self._text, self._at, self._quotes = text, 0, False
        return self._read_until("", 0)

    def _next(self) -> str:
        self._at += 1
        return self._text[self._at - 1 : self._at]

    def _consume(self, pattern: re.Pattern[str]) -> str:
        match = pattern.match(self._text, self._at)
        self._at = match.end() if match else self._at
        return match[0] if match else ""

    def _read_until(self, end: str, depth: int, *, pattern: bool = False) -> str:
        """Read up to the character `end`, or all the rest. A `pattern` keeps its backslashes."""
        if depth > NESTED_MAX:
            raise ExpansionError(f"more than {NESTED_MAX} variables lie in each other")
        pieces = [self._consume(_ORDINARY)]
        while (char := self._next()) != end:
            if not char:
                raise ExpansionError("a quote is not closed" if end == '"' else f"a variable lacks its {end}")
            if char == "$":
                char = self._expand_variable(depth)
            elif char == "\\":
                char = self._next()
                char = f"\\{char}" if pattern or (end == '"' and char not in '"$\\') else char
            elif char == '"' and self._quotes:
                char = self._read_until('"', depth + 1)
            elif char == "'" and self._quotes and end != '"':
                close = self._text.find("'", self._at)
                if close < 0:
                    raise ExpansionError("a quote is not closed")
                char, self._at = self._text[self._at : close], close + 1
            pieces += [char, self._consume(_ORDINARY)]
        return "".join(pieces)

    def _expand_variable(self, depth: int) -> str:
        braces = self._text.startswith("{", self._at)
        self._at += braces
        name = self._consume(_NAME)
        if not braces:
            return self._count_inserted(self._variables.get(name, "")) if name else "$"
        operator = self._consume(_OPERATOR)
        if not name or not operator:
            raise ExpansionError(f"${{{name[:40]} is no variable; write ${{NAME}} or ${{NAME:-default}}")
        value = self._variables.get(name, "")
        if operator == "}":
            return self._count_inserted(value)
        if operator[0] in "#%/":
            return self._count_inserted(self._apply_pattern(value, operator, depth + 1))
        other = self._read_until("}", depth + 1)
        has_value = bool(value) if operator[0] == ":" else name in self._variables
        if operator[-1] == "+":
            return other if has_value else ""
        if operator[-1] == "?" and not has_value:
            raise ExpansionError(f"{name[:60]}: {other[:200] or 'it needs a value'}")
        return self._count_inserted(value) if has_value else other

    def _apply_pattern(self, value: str, operator: str, depth: int) -> str:
        """Return a value without a beginning (#) or an end (%), or with a part replaced (/)."""
        chars = re.findall(
            r"\\?.", self._read_until("/" if "/" in operator else "}", depth, pattern=True), re.S
        )
        self._count((len(value) + 1) ** min(chars.count("*") + 1, 24) * len(chars) // STEPS_A_CHARACTER)
        wildcards = {"*": ".*?" if operator in ("#", "%") else ".*", "?": "."}
        steps = [wildcards.get(char) or re.escape(char[-1]) for char in chars]
        if operator[0] == "#":
            return re.sub("^" + "".join(steps), "", value)
        if operator[0] == "%":
            return re.sub("^" + "".join(reversed(steps)), "", value[::-1])[::-1]
        new = self._read_until("}", depth, pattern=True)
        return re.sub("".join(steps), lambda _: self._count_inserted(new), value, count=int(operator == "/"))

    def _count_inserted(self, value: str) -> str:
        self._count(len(value))
        return value

    def _count(self, characters: int) -> None:
        self._inserted += characters
        if self._inserted > limits.INSERTED.most:
            raise ExpansionError(limits.INSERTED.exceeded_message)
