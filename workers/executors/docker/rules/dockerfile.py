"""Reads a Dockerfile for `images.build`, which runs its commands in containers like any other.

The engine gets a text that is written here, with one instruction on each line, and not the one that came. So both
cannot read it differently. Images are named by their ids, after the pull rules have decided that the owner may use
them, and the engine downloads nothing for a build: it reaches more of the machine's network than a container.
"""

from __future__ import annotations

import json
import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from typing import Final

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.names import VARIABLE
from deployments.spec.formats.paths import normalize_from_root
from workers.executors.docker.rules.instructions.words import BadWord, Expansion, literal, words_of

SCRATCH: Final = "scratch"
KNOWN: Final = frozenset(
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
_GOES_ON: Final = re.compile(r"(?:(?<=[^\\])|^)\\[ \t]*$")
_WINDOWS: Final = re.compile(r"\s*#\s*escape\s*=\s*`", re.IGNORECASE)
_FLAG: Final = re.compile(r"--((?:[^\s\"']|\"[^\"\s]*\"|'[^'\s]*')*)\s*")
_FROM: Final = re.compile(r"(\S+)(?:\s+(?i:as)\s+(\S+))?\s*")
_HERE: Final = re.compile(r"\d*<<(-?)\s*\\?([\"']?)([^\s\"'<>|;&()\\]+)\2")
_OTHER: Final = re.compile(r"(?:^|[=,])(?i:from)=([^,]*)")
_SWITCHES: Final = dict.fromkeys(("", "1", "t", "true"), True) | dict.fromkeys(("0", "f", "false"), False)


class Unbuildable(Exception):
    """The Dockerfile cannot be built here. The text has the line and the reason."""


@dataclass(frozen=True, slots=True)
class Document:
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
class Step:
    """One instruction."""

    line: int
    word: str
    rest: str
    documents: tuple[Document, ...] = ()

    @property
    def shown(self) -> str:
        """The instruction on one line, for people."""
        return f"{self.word} {' '.join(self.rest.split())}"[:SHOWN_MAX]

    def fault(self, said: str, hint: str = "") -> Unbuildable:
        """Return the error for this instruction."""
        return Unbuildable(f"line {self.line}: {self.shown[:80]}: {said}" + (f"; {hint}" if hint else ""))


@dataclass(slots=True)
class Stage:
    """The instructions from one FROM to the next. `base` is an image, or the number of an earlier stage."""

    number: int
    name: str
    opening: Step
    base: str | int
    platform: str
    steps: list[Step] = field(default_factory=list)


def steps_of(text: str) -> Iterator[Step]:
    """Yield the instructions of a Dockerfile; raise Unbuildable for a word that is none."""
    written = text.removeprefix("\ufeff").split("\n")
    rows = [row.removesuffix("\r") for row in written]
    if _WINDOWS.match(rows[0]):
        raise Unbuildable("line 1: only images for Windows need another escape character")
    at = 0
    while at < len(rows):
        row, at = rows[at].strip(), at + 1
        line = at
        if not row or row.startswith("#"):
            continue
        whole, more = _GOES_ON.subn("", row)
        while more and at < len(rows):
            row, at = rows[at], at + 1
            if row.strip() and not row.lstrip().startswith("#"):
                row, more = _GOES_ON.subn("", row)
                whole += row
        word, rest = _parted(whole)
        step = Step(line, word.upper(), rest)
        if step.word not in KNOWN:
            near = get_close_matches(step.word, KNOWN, n=1)
            raise step.fault("this is no instruction", f"did you mean {near[0]}?" if near else "")
        if step.word in ("RUN", "COPY", "ADD", "ONBUILD") and "<<" in rest and listed(rest) is None:
            documents, at = _documents(step, written, at)
            step = replace(step, documents=documents)
        yield step


def _parted(whole: str) -> tuple[str, str]:
    """Return the first word and the rest."""
    word, rest = [*whole.split(None, 1), "", ""][:2]
    return word, rest.strip()


def _documents(step: Step, rows: Sequence[str], at: int) -> tuple[tuple[Document, ...], int]:
    """Return the here-documents of an instruction, and the number of the line after them."""
    documents = []
    words = words_of(step.rest)
    sums = "$((" in step.rest
    for word, following in zip(words, [*words[1:], ""], strict=True):
        found = _HERE.match(word if sums or not word.endswith(("<<", "<<-")) else f"{word} {following}")
        if found is None or (sums and not found[3][0].isalpha()):
            continue
        begun, tabs, name = at, "\t" if found[1] else "", found[3]
        while at < len(rows) and rows[at].removesuffix("\r").lstrip(tabs) != name:
            at += 1
        if at == len(rows):
            raise step.fault(f"no line {name[:60]} ends it")
        text = "".join(f"{row}\n" for row in rows[begun:at])
        documents.append(Document(found[0], name, text, expands=not found[2]))
        at += 1
    return tuple(documents), at


def stages_of(text: str, known: dict[str, str]) -> list[Stage]:
    """Return the stages. Add the arguments before the first one to those that are `known`, which FROM can use."""
    stages: list[Stage] = []
    arguments = 0
    for step in steps_of(text):
        arguments += len(arguments_of(step)) if step.word == "ARG" else 0
        if arguments > limits.DOCKERFILE_ARGUMENTS.most:
            raise step.fault(limits.DOCKERFILE_ARGUMENTS.exceeded_message)
        if step.word == "FROM":
            if len(stages) == limits.DOCKERFILE_STAGES.most:
                raise step.fault(limits.DOCKERFILE_STAGES.exceeded_message)
            with expanding(step, known) as expansion:
                stages.append(_opened(step, stages, expansion))
        elif stages:
            stages[-1].steps.append(step)
        elif step.word == "ARG":
            with expanding(step, known) as expansion:
                for name, value in arguments_of(step):
                    if value is not None and name not in known:
                        known[name] = expansion.word(value)
        else:
            raise step.fault("the first instruction is FROM")
    if not stages:
        raise Unbuildable("it has no instruction FROM")
    return stages


def _opened(step: Step, stages: Sequence[Stage], expansion: Expansion) -> Stage:
    flags, rest = flags_of(step)
    platform = ""
    for flag in flags:
        name, _, value = flag.partition("=")
        if name != "platform":
            raise step.fault(f"there is no option --{name[:40]}")
        platform = expansion.word(value)
    found = _FROM.fullmatch(rest)
    if found is None:
        raise step.fault("this is not `FROM image AS name`")
    image = expansion.word(found[1])
    if not image or "$" in image:
        raise step.fault(f"{found[1][:60]} is no name of an image", "set its arguments in `args`")
    earlier = numbered(stages, image, names=True)
    return Stage(len(stages), (found[2] or "").lower(), step, image if earlier is None else earlier, platform)


def numbered(stages: Sequence[Stage], said: str, *, names: bool = False) -> int | None:
    """Return the number of the stage that somebody calls so, None if there is none. With `names`, a number is none."""
    for stage in reversed(stages):
        if said.lower() == stage.name or (not names and said == str(stage.number)):
            return stage.number
    return None


def needed(stages: Sequence[Stage], target: str) -> list[Stage]:
    """Return the stage that is asked for, which is the last of the result, and all stages that it needs."""
    last = numbered(stages, target) if target else len(stages) - 1
    if last is None:
        names = ", ".join(stage.name for stage in stages if stage.name) or "none has a name"
        raise Unbuildable(f"there is no stage {target[:60]!r}; stages: {names}")
    waiting, found = [last], set[int]()
    while waiting:
        stage = stages[waiting.pop()]
        if stage.number in found:
            continue
        found.add(stage.number)
        if isinstance(stage.base, int):
            waiting.append(stage.base)
        earlier = {name: one.number for one in stages[: stage.number] for name in (one.name, str(one.number))}
        for step in stage.steps:
            if step.word in ("COPY", "RUN"):
                others = [other[1].lower() for flag in flags_of(step)[0] for other in _OTHER.finditer(flag)]
                waiting += [earlier[other] for other in others if other in earlier]
    return [stages[number] for number in sorted(found)]


def line_of(step: Step) -> str:
    """Return the line for the engine of an instruction that it reads itself, because it has no variables."""
    if step.word == "FROM":
        raise step.fault("an image cannot ask for another one (ONBUILD)")
    if step.documents:
        raise step.fault("the engine stores only one line for it", "put the lines into a file of the folder")
    line = f"{step.word} {step.rest}".rstrip()
    end = len(line)
    # After one backslash, the engine would take the next line for the rest of this one.
    while line[end - 1] == "\\" and line[end - 2] != "\\":
        end -= 1
        while line[end - 1].isspace():
            end -= 1
    return line[:end]


def sources_of(lines: Sequence[str]) -> list[str]:
    """Return the files and folders that lines for the engine take from the folder; an empty text for all of it."""
    found = []
    for line in lines:
        word, rest = _parted(line)
        flags, rest = flags_of(Step(0, word, rest))
        if word not in ("COPY", "ADD") or any(flag.startswith("from=") for flag in flags):
            continue
        for source in (listed(rest) or rest.split())[:-1]:
            # The files of a pattern or a variable lie in the folder before it.
            plain, special, _ = re.split(r"([*?\[$\"'\\]|$)", source, maxsplit=1)
            path = posixpath.normpath(f"/{plain if not special else posixpath.dirname(plain)}").strip("/")
            found.append(path)
    return found


def script_of(step: Step) -> Document | None:
    """Return the here-document of a RUN that is a program of its own, because it begins with #!."""
    first = next(iter(step.documents), None)
    return first if first and first.word == flags_of(step)[1] and first.content.startswith("#!") else None


def command_of(step: Step, shell: Sequence[str], arguments: Mapping[str, str]) -> list[str]:
    """Return the command line of a RUN. The `arguments` are variables of this command alone."""
    text, exports = flags_of(step)[1], exported(arguments)
    if script := script_of(step):
        text = shlex.quote(f"{SCRIPTS}/{posixpath.basename(script.name)}")
    elif step.documents and step.documents[0].word == text:
        text = step.documents[0].content.replace("\r\n", "\n")
    elif step.documents:  # the shell reads them in the same way
        text += "".join(f"\n{one.written}{one.name}" for one in step.documents).replace("\r\n", "\n")
    elif words := listed(text):  # a shell has a command [, too
        return [*SHELL, f'{exports}exec "$@"', "sh", *words] if exports else words
    return [*shell, exports + text]


def exported(variables: Mapping[str, str]) -> str:
    """Return the commands with which a shell sets variables. It knows only those with ordinary names."""
    known = sorted(name for name in variables if VARIABLE.fullmatch(name))
    return "".join(f"export {name}={shlex.quote(variables[name])}; " for name in known)


def listed(rest: str) -> list[str] | None:
    """Return the words of a JSON list; None for anything else."""
    try:
        found = json.loads(rest)
    except (ValueError, RecursionError):
        return None
    return found if isinstance(found, list) and all(isinstance(one, str) for one in found) else None


def arguments_of(step: Step) -> list[tuple[str, str | None]]:
    """Return the names behind ARG with their defaults, which are still to be expanded."""
    parts = [word.partition("=") for word in words_of(step.rest)]
    return [(name, value if equals else None) for name, equals, value in parts]


def pairs_of(step: Step, expansion: Expansion) -> dict[str, str]:
    """Return the names and values behind ENV or LABEL."""
    words = words_of(step.rest)
    if len(words) > 1 and "=" not in words[0]:  # the older form: a name, and all the rest
        return {expansion.word(words[0]): expansion.word(step.rest[len(words[0]) :].strip())}
    parts = [word.partition("=") for word in words]
    if not parts or not all(name and equals for name, equals, _ in parts):
        raise step.fault("this is not NAME=VALUE", "put a value with spaces in quotes")
    return {expansion.word(name): expansion.word(value) for name, _, value in parts}


def line_with(word: str, pairs: Mapping[str, str]) -> str:
    """Return the line ENV or LABEL for the engine."""
    return " ".join([word, *(f"{literal(name)}={literal(value)}" for name, value in pairs.items())])


def platform_arguments(prefix: str, platform: str) -> dict[str, str]:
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
def expanding(step: Step, variables: Mapping[str, str]) -> Iterator[Expansion]:
    """Give the expansion for the words of an instruction. A word that cannot be read raises Unbuildable."""
    try:
        yield Expansion(variables)
    except BadWord as fault:
        raise step.fault(str(fault)) from None


@contextmanager
def blaming(step: Step) -> Iterator[None]:
    """Add the line and the instruction to an Unbuildable that the block raises."""
    try:
        yield
    except Unbuildable as fault:
        raise step.fault(str(fault)) from None


def place_of(path: str, folder: str = "/") -> str:
    """Return the absolute path of a `path` that may be relative to a folder."""
    if len(path) + len(folder) > PATH_MAX or "\0" in path:
        raise BadWord(f"a path has at most {PATH_MAX} characters, and no null byte")
    return normalize_from_root(posixpath.join(folder, path))


def flags_of(step: Step) -> tuple[list[str], str]:
    """Return the options of an instruction without their hyphens, and what follows them."""
    flags, rest = [], step.rest
    while found := _FLAG.match(rest):
        flag = re.sub(r"[\"']", "", found[1])
        if not flag or "\\" in flag:
            raise step.fault("an option without a name, or with a backslash", "write --name=value")
        flags.append(flag)
        if len(flags) > limits.DOCKERFILE_OPTIONS.most:
            raise step.fault(limits.DOCKERFILE_OPTIONS.exceeded_message)
        rest = rest[found.end() :]
    return flags, rest


def source_named(step: Step, name: str) -> str:
    """Return the value of an option `from`."""
    if not name or "$" in name:
        raise step.fault("--from takes the name of a stage or of an image, and no variable")
    return name


def switch(step: Step, option: str, value: str) -> bool:
    """Return whether an option is switched on. Its name alone switches it on."""
    if value.lower() not in _SWITCHES:
        raise step.fault(f"{option} is true or false, not {value[:40]!r}")
    return _SWITCHES[value.lower()]
