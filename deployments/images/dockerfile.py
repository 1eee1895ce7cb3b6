"""Parses a Dockerfile, expands its variables, and finds the files of its folder that it reads.

The engine gets a text that is written here, with one instruction on each line, and not the one that came. So both
cannot read it differently. Images are named by their ids, after the pull rules have decided that the owner may use
them, and the engine downloads nothing for a build: it reaches more of the machine's network than a container.

The rules for words and variables resemble those of a shell. Nothing is split after a variable got its value, and no
command runs.
"""

import json
import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from fnmatch import fnmatchcase
from typing import Final

from capabilities.rules.variables import parse_variables
from deployments.ensemble import limits
from deployments.ensemble.names import VARIABLE
from deployments.formats.paths import normalize_from_root
from deployments.formats.selection.model import Omission

SCRATCH: Final = "scratch"
INSTRUCTIONS: Final = frozenset(
    re.findall(
        r"\w+",
        """ADD ARG CMD COPY ENTRYPOINT ENV EXPOSE FROM HEALTHCHECK LABEL MAINTAINER ONBUILD RUN SHELL STOPSIGNAL
        USER VOLUME WORKDIR""",
    )
)
SHELL: Final = ("/bin/sh", "-c")
SHOWN_MAX: Final = 200
# The command finds here a script that begins with #!.
SCRIPTS: Final = "/dev/pipes"
PATH_MAX: Final = 4096
_LINE_CONTINUATION: Final = re.compile(r"(?:(?<=[^\\])|^)\\[ \t]*$")
_WINDOWS: Final = re.compile(r"\s*#\s*escape\s*=\s*`", re.IGNORECASE)
_FLAG: Final = re.compile(r"--((?:[^\s\"']|\"[^\"\s]*\"|'[^'\s]*')*)\s*")
_FROM: Final = re.compile(r"(\S+)(?:\s+(?i:as)\s+(\S+))?\s*")
_HEREDOC: Final = re.compile(r"\d*<<(-?)\s*\\?([\"']?)([^\s\"'<>|;&()\\]+)\2")
_FROM_OPTION: Final = re.compile(r"(?:^|[=,])(?i:from)=([^,]*)")
_SWITCHES: Final = dict.fromkeys(("", "1", "t", "true"), True) | dict.fromkeys(("0", "f", "false"), False)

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


class DockerfileError(Exception):
    """The Dockerfile cannot be built here. The text has the line and the reason."""


@dataclass(frozen=True, slots=True)
class Heredoc:
    """A here-document: the lines below an instruction, up to the one with its `name`. `word` announces it (<<EOF)."""

    word: str
    name: str
    written: str
    expands: bool

    @property
    def content(self) -> str:
        """The text, after `<<-` without the tabs at the beginning of its lines."""
        return re.sub(r"(?m)^\t+", "", self.written) if "<<-" in self.word else self.written


@dataclass(frozen=True, slots=True)
class Instruction:
    """One instruction."""

    line: int
    word: str
    rest: str
    documents: tuple[Heredoc, ...] = ()

    @property
    def summary(self) -> str:
        """The instruction on one line, for people."""
        return f"{self.word} {' '.join(self.rest.split())}"[:SHOWN_MAX]

    def build_error(self, message: str, hint: str = "") -> DockerfileError:
        """Return the error for this instruction."""
        return DockerfileError(
            f"line {self.line}: {self.summary[:80]}: {message}" + (f"; {hint}" if hint else "")
        )


@dataclass(slots=True)
class BuildStage:
    """The instructions from one FROM to the next. `base` is an image, or the number of an earlier stage."""

    number: int
    name: str
    opening: Instruction
    base: str | int
    platform: str
    steps: list[Instruction] = field(default_factory=list)


def parse_instructions(text: str) -> Iterator[Instruction]:
    """Yield the instructions of a Dockerfile; raise DockerfileError for a word that is none."""
    written = text.removeprefix("\ufeff").split("\n")
    rows = [row.removesuffix("\r") for row in written]
    if _WINDOWS.match(rows[0]):
        raise DockerfileError("line 1: only images for Windows need another escape character")
    at = 0
    while at < len(rows):
        row, at = rows[at].strip(), at + 1
        line = at
        if not row or row.startswith("#"):
            continue
        whole, more = _LINE_CONTINUATION.subn("", row)
        while more and at < len(rows):
            row, at = rows[at], at + 1
            if row.strip() and not row.lstrip().startswith("#"):
                row, more = _LINE_CONTINUATION.subn("", row)
                whole += row
        word, rest = _split_first_word(whole)
        step = Instruction(line, word.upper(), rest)
        if step.word not in INSTRUCTIONS:
            near = get_close_matches(step.word, INSTRUCTIONS, n=1)
            raise step.build_error("this is no instruction", f"did you mean {near[0]}?" if near else "")
        if step.word in ("RUN", "COPY", "ADD", "ONBUILD") and "<<" in rest and parse_json_words(rest) is None:
            documents, at = _parse_heredocs(step, written, at)
            step = replace(step, documents=documents)
        yield step


def _split_first_word(whole: str) -> tuple[str, str]:
    """Return the first word and the rest."""
    word, rest = [*whole.split(None, 1), "", ""][:2]
    return word, rest.strip()


def _parse_heredocs(step: Instruction, rows: Sequence[str], at: int) -> tuple[tuple[Heredoc, ...], int]:
    """Return the here-documents of an instruction, and the number of the line after them."""
    documents = []
    words = split_instruction_words(step.rest)
    has_arithmetic = "$((" in step.rest
    for word, following in zip(words, [*words[1:], ""], strict=True):
        match = _HEREDOC.match(
            word if has_arithmetic or not word.endswith(("<<", "<<-")) else f"{word} {following}"
        )
        if match is None or (has_arithmetic and not match[3][0].isalpha()):
            continue
        first_row, tabs, name = at, "\t" if match[1] else "", match[3]
        while at < len(rows) and rows[at].removesuffix("\r").lstrip(tabs) != name:
            at += 1
        if at == len(rows):
            raise step.build_error(f"no line {name[:60]} ends it")
        text = "".join(f"{row}\n" for row in rows[first_row:at])
        documents.append(Heredoc(match[0], name, text, expands=not match[2]))
        at += 1
    return tuple(documents), at


def parse_stages(text: str, build_args: dict[str, str]) -> list[BuildStage]:
    """Return the stages. Add the arguments before the first one to those that are `build_args`, which FROM can use."""
    stages: list[BuildStage] = []
    arguments = 0
    for step in parse_instructions(text):
        arguments += len(parse_arg_defaults(step)) if step.word == "ARG" else 0
        if arguments > limits.DOCKERFILE_ARGUMENTS.most:
            raise step.build_error(limits.DOCKERFILE_ARGUMENTS.exceeded_message)
        if step.word == "FROM":
            if len(stages) == limits.DOCKERFILE_STAGES.most:
                raise step.build_error(limits.DOCKERFILE_STAGES.exceeded_message)
            with open_expansion(step, build_args) as expansion:
                stages.append(_parse_from(step, stages, expansion))
        elif stages:
            stages[-1].steps.append(step)
        elif step.word == "ARG":
            with open_expansion(step, build_args) as expansion:
                for name, value in parse_arg_defaults(step):
                    if value is not None and name not in build_args:
                        build_args[name] = expansion.expand_word(value)
        else:
            raise step.build_error("the first instruction is FROM")
    if not stages:
        raise DockerfileError("it has no instruction FROM")
    return stages


def _parse_from(step: Instruction, stages: Sequence[BuildStage], expansion: Expansion) -> BuildStage:
    flags, rest = split_instruction_flags(step)
    platform = ""
    for flag in flags:
        name, _, value = flag.partition("=")
        if name != "platform":
            raise step.build_error(f"there is no option --{name[:40]}")
        platform = expansion.expand_word(value)
    match = _FROM.fullmatch(rest)
    if match is None:
        raise step.build_error("this is not `FROM image AS name`")
    image = expansion.expand_word(match[1])
    if not image or "$" in image:
        raise step.build_error(f"{match[1][:60]} is no name of an image", "set its arguments in `args`")
    earlier = find_stage_number(stages, image, names_only=True)
    return BuildStage(
        len(stages), (match[2] or "").lower(), step, image if earlier is None else earlier, platform
    )


def find_stage_number(
    stages: Sequence[BuildStage], reference: str, *, names_only: bool = False
) -> int | None:
    """Return the number of the stage that somebody calls so, None if there is none.

    With `names_only`, a number is none.
    """
    for stage in reversed(stages):
        if reference.lower() == stage.name or (not names_only and reference == str(stage.number)):
            return stage.number
    return None


def list_required_stages(stages: Sequence[BuildStage], target: str) -> list[BuildStage]:
    """Return the stage that is asked for, which is the last of the result, and all stages that it needs."""
    last = find_stage_number(stages, target) if target else len(stages) - 1
    if last is None:
        names = ", ".join(stage.name for stage in stages if stage.name) or "none has a name"
        raise DockerfileError(f"there is no stage {target[:60]!r}; stages: {names}")
    waiting, required = [last], set[int]()
    while waiting:
        stage = stages[waiting.pop()]
        if stage.number in required:
            continue
        required.add(stage.number)
        if isinstance(stage.base, int):
            waiting.append(stage.base)
        earlier = {
            name: earlier_stage.number
            for earlier_stage in stages[: stage.number]
            for name in (earlier_stage.name, str(earlier_stage.number))
        }
        for step in stage.steps:
            if step.word in ("COPY", "RUN"):
                others = [
                    other[1].lower()
                    for flag in split_instruction_flags(step)[0]
                    for other in _FROM_OPTION.finditer(flag)
                ]
                waiting += [earlier[other] for other in others if other in earlier]
    return [stages[number] for number in sorted(required)]


def format_engine_line(step: Instruction) -> str:
    """Return the line for the engine of an instruction that it reads itself, because it has no variables."""
    if step.word == "FROM":
        raise step.build_error("an image cannot ask for another one (ONBUILD)")
    if step.documents:
        raise step.build_error(
            "the engine stores only one line for it", "put the lines into a file of the folder"
        )
    line = f"{step.word} {step.rest}".rstrip()
    end = len(line)
    # After one backslash, the engine would take the next line for the rest of this one.
    while line[end - 1] == "\\" and line[end - 2] != "\\":
        end -= 1
        while line[end - 1].isspace():
            end -= 1
    return line[:end]


def list_context_sources(lines: Sequence[str]) -> list[str]:
    """Return the files and folders that lines for the engine take from the folder; an empty text for all of it."""
    paths = []
    for line in lines:
        word, rest = _split_first_word(line)
        flags, rest = split_instruction_flags(Instruction(0, word, rest))
        if word not in ("COPY", "ADD") or any(flag.startswith("from=") for flag in flags):
            continue
        for source in (parse_json_words(rest) or rest.split())[:-1]:
            # The files of a pattern or a variable lie in the folder before it.
            plain, special, _ = re.split(r"([*?\[$\"'\\]|$)", source, maxsplit=1)
            path = posixpath.normpath(f"/{plain if not special else posixpath.dirname(plain)}").strip("/")
            paths.append(path)
    return paths


def find_heredoc_script(step: Instruction) -> Heredoc | None:
    """Return the here-document of a RUN that is a program of its own, because it begins with #!."""
    first = next(iter(step.documents), None)
    return (
        first
        if first and first.word == split_instruction_flags(step)[1] and first.content.startswith("#!")
        else None
    )


def build_run_command(step: Instruction, shell: Sequence[str], arguments: Mapping[str, str]) -> list[str]:
    """Return the command line of a RUN. The `arguments` are variables of this command alone."""
    text, exports = split_instruction_flags(step)[1], format_shell_exports(arguments)
    if script := find_heredoc_script(step):
        text = shlex.quote(f"{SCRIPTS}/{posixpath.basename(script.name)}")
    elif step.documents and step.documents[0].word == text:
        text = step.documents[0].content.replace("\r\n", "\n")
    elif step.documents:  # the shell reads them in the same way
        text += "".join(f"\n{heredoc.written}{heredoc.name}" for heredoc in step.documents).replace(
            "\r\n", "\n"
        )
    elif words := parse_json_words(text):  # a shell has a command [, too
        return [*SHELL, f'{exports}exec "$@"', "sh", *words] if exports else words
    return [*shell, exports + text]


def format_shell_exports(variables: Mapping[str, str]) -> str:
    """Return the commands with which a shell sets variables. It knows only those with ordinary names."""
    names = sorted(name for name in variables if VARIABLE.fullmatch(name))
    return "".join(f"export {name}={shlex.quote(variables[name])}; " for name in names)


def parse_json_words(rest: str) -> list[str] | None:
    """Return the words of a JSON list; None for anything else."""
    try:
        parsed = json.loads(rest)
    except ValueError, RecursionError:
        return None
    return parsed if isinstance(parsed, list) and all(isinstance(word, str) for word in parsed) else None


def parse_arg_defaults(step: Instruction) -> list[tuple[str, str | None]]:
    """Return the names behind ARG with their defaults, which are still to be expanded."""
    parts = [word.partition("=") for word in split_instruction_words(step.rest)]
    return [(name, value if equals else None) for name, equals, value in parts]


def parse_key_values(step: Instruction, expansion: Expansion) -> dict[str, str]:
    """Return the names and values behind ENV or LABEL."""
    words = split_instruction_words(step.rest)
    if len(words) > 1 and "=" not in words[0]:  # the older form: a name, and all the rest
        return {expansion.expand_word(words[0]): expansion.expand_word(step.rest[len(words[0]) :].strip())}
    parts = [word.partition("=") for word in words]
    if not parts or not all(name and equals for name, equals, _ in parts):
        raise step.build_error("this is not NAME=VALUE", "put a value with spaces in quotes")
    return {expansion.expand_word(name): expansion.expand_word(value) for name, _, value in parts}


def format_key_value_line(word: str, pairs: Mapping[str, str]) -> str:
    """Return the line ENV or LABEL for the engine."""
    return " ".join(
        [word, *(f"{quote_literal(name)}={quote_literal(value)}" for name, value in pairs.items())]
    )


def build_platform_arguments(prefix: str, platform: str) -> dict[str, str]:
    """Return the variables that BuildKit sets for a platform such as linux/arm64."""
    system, _, rest = platform.partition("/")
    architecture, _, variant = rest.partition("/")
    return {
        f"{prefix}PLATFORM": platform,
        f"{prefix}OS": system,
        f"{prefix}ARCH": architecture,
        f"{prefix}VARIANT": variant,
    }


@contextmanager
def open_expansion(step: Instruction, variables: Mapping[str, str]) -> Iterator[Expansion]:
    """Give the expansion for the words of an instruction. A word that cannot be read raises DockerfileError."""
    try:
        yield Expansion(variables)
    except ExpansionError as error:
        raise step.build_error(str(error)) from None


@contextmanager
def attribute_errors_to(step: Instruction) -> Iterator[None]:
    """Add the line and the instruction to an Unbuildable that the block raises."""
    try:
        yield
    except DockerfileError as error:
        raise step.build_error(str(error)) from None


def resolve_build_path(path: str, folder: str = "/") -> str:
    """Return the absolute path of a `path` that may be relative to a folder."""
    if len(path) + len(folder) > PATH_MAX or "\0" in path:
        raise ExpansionError(f"a path has at most {PATH_MAX} characters, and no null byte")
    return normalize_from_root(posixpath.join(folder, path))


def split_instruction_flags(step: Instruction) -> tuple[list[str], str]:
    """Return the options of an instruction without their hyphens, and what follows them."""
    flags, rest = [], step.rest
    while match := _FLAG.match(rest):
        flag = re.sub(r"[\"']", "", match[1])
        if not flag or "\\" in flag:
            raise step.build_error("an option without a name, or with a backslash", "write --name=value")
        flags.append(flag)
        if len(flags) > limits.DOCKERFILE_OPTIONS.most:
            raise step.build_error(limits.DOCKERFILE_OPTIONS.exceeded_message)
        rest = rest[match.end() :]
    return flags, rest


def validate_from_option(step: Instruction, name: str) -> str:
    """Return the value of an option `from`."""
    if not name or "$" in name:
        raise step.build_error("--from takes the name of a stage or of an image, and no variable")
    return name


def parse_boolean_option(step: Instruction, option: str, value: str) -> bool:
    """Return whether an option is switched on. Its name alone switches it on."""
    if value.lower() not in _SWITCHES:
        raise step.build_error(f"{option} is true or false, not {value[:40]!r}")
    return _SWITCHES[value.lower()]


def split_instruction_words(text: str) -> list[str]:
    """Return the words of a text, still with their quotes and backslashes."""
    return _WORD.findall(text)


def quote_literal(text: str) -> str:
    """Return a word that the engine reads as exactly this text. Its lines cannot hold a line break."""
    if _PLAIN.fullmatch(text):
        return text
    return '"' + re.sub(r'(["\\$])', r"\\\1", text).replace("\n", " ") + '"'


def filter_copied(dockerfile: str, omissions: Sequence[Omission]) -> list[Omission]:
    """Return those of the paths that a COPY, an ADD or a mount in this text would read."""
    try:
        sources = set(_iter_sources(dockerfile))
    except DockerfileError:
        return []  # the build will fail, and say why
    return [omission for omission in omissions if any(_overlaps(source, omission.path) for source in sources)]


def _iter_sources(text: str) -> Iterator[str]:
    for step in parse_instructions(text):
        if step.word in ("COPY", "ADD"):
            flags, rest = split_instruction_flags(step)
            if not any(flag.startswith("from=") for flag in flags):
                yield from (parse_json_words(rest) or rest.split())[:-1]
        elif step.word == "RUN":
            for flag in split_instruction_flags(step)[0]:
                name, _, value = flag.partition("=")
                mount = parse_variables(value.strip("\"'").split(","))
                if name == "mount" and mount.get("type", "bind") == "bind" and "from" not in mount:
                    yield mount.get("source") or mount.get("src") or "."


def _overlaps(source: str, path: str) -> bool:
    """Say whether a source is this path, lies in it, or is a folder above it."""
    patterns = filter(None, posixpath.normpath("/" + source.strip("\"'")).split("/"))
    for pattern, name in zip(patterns, path.split("/"), strict=False):
        if "$" in pattern or pattern == "**":
            return True
        if not fnmatchcase(name, pattern):
            return False
    return True
