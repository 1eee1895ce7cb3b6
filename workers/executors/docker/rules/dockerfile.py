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
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from typing import Final

from deployments.ensemble import limits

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
_BUILDKIT: Final = "only BuildKit has this, which cannot limit what a step uses"
# Options without an effect on the image.
_DROPPED: Final = re.compile(r"network=default|security=sandbox|link(?:=(?:true|false))?")
_HINTS: Final = {"chmod": "give the file this mode in the folder, which keeps it"}
_NO_SECRETS: Final = "a build gets no secrets and no keys"
_GOES_ON: Final = re.compile(r"(?:(?<=[^\\])|^)\\[ \t]*$")
_WINDOWS: Final = re.compile(r"\s*#\s*escape\s*=\s*`", re.IGNORECASE)
_FLAG: Final = re.compile(r"--((?:[^\s\"']|\"[^\"\s]*\"|'[^'\s]*')*)\s*")
_FROM: Final = re.compile(r"(\S+)(?:\s+(?i:as)\s+(\S+))?\s*")
_VARIABLE: Final = re.compile(r"\$(?:(\w+)|\{(\w+)(?::([-+])([^{}]*))?\})", re.ASCII)
# Behind this, lines without an instruction follow.
_HERE: Final = re.compile(r"(?:^|[\s=:?+-])\d*<<(?!<)\S")
_SCRIPT: Final = re.compile(r"(?<!<)<<(-?)([\"']?)(\w+)\2", re.ASCII)
_OTHER: Final = re.compile(r"(?:^|[=,])from=([^,]*)")
_ELSEWHERE: Final = re.compile(r"(?:https?|git|ssh)://|git@", re.IGNORECASE)

# Returns the id of the stage or of the image with this name.
Resolve = Callable[[str], str]


class Unbuildable(Exception):
    """The Dockerfile cannot be built here. The text has the line and the reason."""


@dataclass(frozen=True, slots=True)
class Step:
    """One instruction. `script` is the text of a command that continues on the lines below it."""

    line: int
    word: str
    rest: str
    script: str | None = None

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
    rows = [row.removesuffix("\r") for row in text.removeprefix("\ufeff").split("\n")]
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
        if step.word in ("RUN", "COPY", "ADD", "ONBUILD") and _HERE.search(step.rest):
            body, at = _script(step, rows, at)
            step = Step(line, step.word, step.rest, body)
        yield step


def _parted(whole: str) -> tuple[str, str]:
    """Return the first word and the rest."""
    word, rest = [*whole.split(None, 1), "", ""][:2]
    return word, rest.strip()


def _script(step: Step, rows: Sequence[str], at: int) -> tuple[str, int]:
    """Return the text of a command with the lines below it (`RUN <<EOF`), and the number of the line after them."""
    command = flags_of(step)[1]
    ends = list(_SCRIPT.finditer(command))
    if step.word != "RUN" or not ends:
        raise step.fault(f"<<: {_BUILDKIT}", "put the lines into a file of the folder")
    begun = at
    for found in ends:
        tabs, name = "\t" if found[1] else "", found[3]
        while at < len(rows) and rows[at].lstrip(tabs) != name:
            at += 1
        if at == len(rows):
            raise step.fault(f"no line {name} ends it")
        at += 1
    if found[0] != command:
        return "\n".join([command, *rows[begun:at]]), at  # the shell reads them in the same way
    body = "\n".join(row.lstrip(tabs) for row in rows[begun : at - 1])
    if body.startswith("#!"):
        raise step.fault(f"#!: {_BUILDKIT}", "put the script into a file of the folder, and run that")
    return body, at


def stages_of(text: str, known: dict[str, str]) -> list[Stage]:
    """Return the stages. Add the arguments before the first one to those that are `known`, which FROM can use."""
    stages: list[Stage] = []
    arguments = 0
    for step in steps_of(text):
        arguments += len(arguments_of(step)) if step.word == "ARG" else 0
        if arguments > limits.DOCKERFILE_ARGUMENTS.most:
            raise step.fault(limits.DOCKERFILE_ARGUMENTS.exceeded)
        if step.word == "FROM":
            if len(stages) == limits.DOCKERFILE_STAGES.most:
                raise step.fault(limits.DOCKERFILE_STAGES.exceeded)
            stages.append(_opened(step, stages, known))
        elif stages:
            stages[-1].steps.append(step)
        elif step.word == "ARG":
            for name, value in arguments_of(step):
                if value is not None:
                    known.setdefault(name, filled(value, known))
        else:
            raise step.fault("the first instruction is FROM")
    if not stages:
        raise Unbuildable("it has no instruction FROM")
    return stages


def _opened(step: Step, stages: Sequence[Stage], known: Mapping[str, str]) -> Stage:
    flags, rest = flags_of(step)
    platform = ""
    for flag in flags:
        name, _, value = flag.partition("=")
        if name != "platform":
            raise step.fault(f"there is no option --{name[:40]}")
        platform = filled(value, known)
    found = _FROM.fullmatch(rest)
    if found is None:
        raise step.fault("this is not `FROM image AS name`")
    image = filled(found[1].strip("\"'"), known)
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


def line_of(step: Step, resolve: Resolve) -> str:
    """Return any instruction but RUN and ARG as the line for the engine."""
    if step.word == "FROM":
        raise step.fault("an image cannot ask for another one (ONBUILD)")
    flags, rest = flags_of(step) if step.word in ("COPY", "ADD") else ([], step.rest)
    kept = []
    for flag in flags:
        name, _, said = flag.partition("=")
        if name == "from" and step.word == "COPY":
            kept.append(f"--from={_source(step, said, resolve)}")
        elif name == "chown":
            # The engine takes bytes of some other letters for spaces, and what follows them for further options.
            if not said.isascii():
                raise step.fault("--chown takes only ASCII", "name the user and the group by their numbers")
            kept.append(f"--{flag}")
        elif not _DROPPED.fullmatch(flag):
            raise step.fault(f"--{name[:40]}: {_BUILDKIT}", _HINTS.get(name, ""))
    if step.word == "ADD":
        rest = _own_files(step, rest)
    line = " ".join([step.word, *kept, rest]).rstrip()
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
        for source in (_listed(rest) or rest.split())[:-1]:
            # The files of a pattern or a variable lie in the folder before it.
            plain, special, _ = re.split(r"([*?\[$\"'\\]|$)", source, maxsplit=1)
            path = posixpath.normpath(f"/{plain if not special else posixpath.dirname(plain)}").strip("/")
            found.append(path)
    return found


def mounted(step: Step, resolve: Resolve) -> Iterator[str]:
    """Yield a line with COPY for each file and folder that a RUN mounts. Caches are left out."""
    for flag in flags_of(step)[0]:
        name, _, said = flag.partition("=")
        if name != "mount":
            if not _DROPPED.fullmatch(flag) and flag != "network=none":
                raise step.fault(f"--{name[:40]}: {_BUILDKIT}")
            continue
        options = dict(one.partition("=")[::2] for one in said.split(","))
        kind = options.get("type", "bind")
        if kind in ("cache", "tmpfs"):
            continue
        target = next((options[key] for key in ("target", "dst", "destination") if options.get(key)), "")
        if kind != "bind" or not target:
            raise step.fault(
                f"--mount: {_NO_SECRETS}" if target or kind != "bind" else "--mount needs a target"
            )
        source = options.get("source") or options.get("src") or "."
        other = f"--from={_source(step, options['from'], resolve)} " if options.get("from") else ""
        yield f"COPY {other}{json.dumps([source, target], ensure_ascii=False)}"


def command_of(step: Step, shell: Sequence[str], arguments: Mapping[str, str]) -> list[str]:
    """Return the command line of a RUN. The `arguments` are variables of this command alone."""
    rest = flags_of(step)[1]
    exports = "".join(f"export {name}={shlex.quote(value)}; " for name, value in sorted(arguments.items()))
    # A shell has a command [, too.
    if step.script is None and (words := _listed(rest)):
        return [*SHELL, f'{exports}exec "$@"', "sh", *words] if exports else words
    return [*shell, exports + (rest if step.script is None else step.script)]


def _listed(rest: str) -> list[str] | None:
    """Return the words of a JSON list; None for anything else."""
    try:
        found = json.loads(rest)
    except (ValueError, RecursionError):
        return None
    return found if isinstance(found, list) and all(isinstance(one, str) for one in found) else None


def arguments_of(step: Step) -> list[tuple[str, str | None]]:
    """Return the names behind ARG with their defaults."""
    try:
        words = limits.shell_words(step.rest)
    except ValueError as fault:
        raise step.fault(
            str(fault) if len(step.rest) > limits.COMMAND.most else "a quote is not closed"
        ) from None
    parts = [word.partition("=") for word in words]
    return [(name, value if equals else None) for name, equals, value in parts]


def quoted(text: str) -> str:
    """Return a value for ARG or LABEL."""
    return '"' + re.sub(r'(["\\$])', r"\\\1", text).replace("\n", " ") + '"'


def names_in(lines: Sequence[str]) -> set[str]:
    """Return the names of the variables that lines use."""
    return {name for line in lines for name in re.findall(r"\$\{?(\w+)", line)}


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


def filled(text: str, known: Mapping[str, str]) -> str:
    """Return a text with the values of its variables. Those without a value are empty."""

    inserted = 0

    def value(found: re.Match[str]) -> str:
        nonlocal inserted
        given = known.get(found[1] or found[2], "")
        inserted += len(given)
        if inserted > limits.INSERTED.most:
            raise Unbuildable(f"{text[:60]}: {limits.INSERTED.exceeded}")
        if found[3] == "+":
            return found[4] if given else ""
        return given or found[4] or ""

    return _VARIABLE.sub(value, text)


def flags_of(step: Step) -> tuple[list[str], str]:
    """Return the options of an instruction without their hyphens, and what follows them."""
    flags, rest = [], step.rest
    while found := _FLAG.match(rest):
        flag = re.sub(r"[\"']", "", found[1])
        if not flag or "\\" in flag:
            raise step.fault("an option without a name, or with a backslash", "write --name=value")
        flags.append(flag)
        if len(flags) > limits.DOCKERFILE_OPTIONS.most:
            raise step.fault(limits.DOCKERFILE_OPTIONS.exceeded)
        rest = rest[found.end() :]
    return flags, rest


def _source(step: Step, said: str, resolve: Resolve) -> str:
    if not said or "$" in said:
        raise step.fault("--from takes the name of a stage or of an image, and no variable")
    return resolve(said)


def _own_files(step: Step, rest: str) -> str:
    """Return the sources and the destination of ADD, so that each source lies in the folder."""
    listed = rest.startswith("[")
    words = _listed(rest) if listed else rest.split()
    if words is None:
        raise step.fault("this is no list of words", 'such as ["a", "b"], with double quotes')
    for word in words[:-1]:
        if _ELSEWHERE.match(word.strip("\"'")):
            hint = "download it with RUN, for example with wget or curl"
            raise step.fault("the engine downloads nothing for a build", hint)
    # A variable could still become an address, but none that begins like this.
    local = [f"./{word}" for word in words[:-1]] + words[-1:]
    return json.dumps(local, ensure_ascii=False) if listed else " ".join(local)
