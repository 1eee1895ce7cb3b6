"""Splits an instruction into words, and puts the values of variables into them.

The rules resemble those of a shell. Nothing is split after a variable got its value, and no command runs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from deployments.spec.ensemble import limits

NESTED_MAX: Final = 50
# So many steps of matching a pattern count like one inserted character.
STEPS_A_CHARACTER: Final = 100
_WORD: Final = re.compile(r"""(?:[^\s"'\\]+|\\.?|"(?:[^"\\]+|\\.?)*+"?|'[^']*'?)++""", re.DOTALL)
_NAME: Final = re.compile(r"\d+|[@*#?$!-]|\w+")
_OPERATOR: Final = re.compile(r":?[-+?]|##?|%%?|//?|\}")
_ORDINARY: Final = re.compile(r"""[^$\\"'}/]+""")
_PLAIN: Final = re.compile(r"[\w./:@+-]+", re.ASCII)


class BadWord(ValueError):
    """A word cannot be read. The text says why."""


def words_of(text: str) -> list[str]:
    """Return the words of a text, still with their quotes and backslashes."""
    return _WORD.findall(text)


def literal(text: str) -> str:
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

    def word(self, text: str) -> str:
        """Return a word with the values of its variables, and without its quotes. Raise BadWord."""
        self._text, self._at, self._quotes = text, 0, True
        return self._until("", 0)

    def document(self, text: str) -> str:
        """Return the same for a here-document, in which quotes are ordinary characters."""
        self._text, self._at, self._quotes = text, 0, False
        return self._until("", 0)

    def _next(self) -> str:
        self._at += 1
        return self._text[self._at - 1 : self._at]

    def _taken(self, pattern: re.Pattern[str]) -> str:
        found = pattern.match(self._text, self._at)
        self._at = found.end() if found else self._at
        return found[0] if found else ""

    def _until(self, end: str, depth: int, *, pattern: bool = False) -> str:
        """Read up to the character `end`, or all the rest. A `pattern` keeps its backslashes."""
        if depth > NESTED_MAX:
            raise BadWord(f"more than {NESTED_MAX} variables lie in each other")
        pieces = [self._taken(_ORDINARY)]
        while (sign := self._next()) != end:
            if not sign:
                raise BadWord("a quote is not closed" if end == '"' else f"a variable lacks its {end}")
            if sign == "$":
                sign = self._variable(depth)
            elif sign == "\\":
                sign = self._next()
                sign = f"\\{sign}" if pattern or (end == '"' and sign not in '"$\\') else sign
            elif sign == '"' and self._quotes:
                sign = self._until('"', depth + 1)
            elif sign == "'" and self._quotes and end != '"':
                close = self._text.find("'", self._at)
                if close < 0:
                    raise BadWord("a quote is not closed")
                sign, self._at = self._text[self._at : close], close + 1
            pieces += [sign, self._taken(_ORDINARY)]
        return "".join(pieces)

    def _variable(self, depth: int) -> str:
        braces = self._text.startswith("{", self._at)
        self._at += braces
        name = self._taken(_NAME)
        if not braces:
            return self._counted(self._variables.get(name, "")) if name else "$"
        operator = self._taken(_OPERATOR)
        if not name or not operator:
            raise BadWord(f"${{{name[:40]} is no variable; write ${{NAME}} or ${{NAME:-default}}")
        value = self._variables.get(name, "")
        if operator == "}":
            return self._counted(value)
        if operator[0] in "#%/":
            return self._counted(self._edited(value, operator, depth + 1))
        other = self._until("}", depth + 1)
        has_value = bool(value) if operator[0] == ":" else name in self._variables
        if operator[-1] == "+":
            return other if has_value else ""
        if operator[-1] == "?" and not has_value:
            raise BadWord(f"{name[:60]}: {other[:200] or 'it needs a value'}")
        return self._counted(value) if has_value else other

    def _edited(self, value: str, operator: str, depth: int) -> str:
        """Return a value without a beginning (#) or an end (%), or with a part replaced (/)."""
        signs = re.findall(r"\\?.", self._until("/" if "/" in operator else "}", depth, pattern=True), re.S)
        self._count((len(value) + 1) ** min(signs.count("*") + 1, 24) * len(signs) // STEPS_A_CHARACTER)
        wildcards = {"*": ".*?" if operator in ("#", "%") else ".*", "?": "."}
        steps = [wildcards.get(sign) or re.escape(sign[-1]) for sign in signs]
        if operator[0] == "#":
            return re.sub("^" + "".join(steps), "", value)
        if operator[0] == "%":
            return re.sub("^" + "".join(reversed(steps)), "", value[::-1])[::-1]
        new = self._until("}", depth, pattern=True)
        return re.sub("".join(steps), lambda _: self._counted(new), value, count=int(operator == "/"))

    def _counted(self, value: str) -> str:
        self._count(len(value))
        return value

    def _count(self, characters: int) -> None:
        self._inserted += characters
        if self._inserted > limits.INSERTED.most:
            raise BadWord(limits.INSERTED.exceeded_message)
