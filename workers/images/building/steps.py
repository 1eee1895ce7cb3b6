"""Carries out the instructions of a Dockerfile, stage by stage."""

from __future__ import annotations

import hashlib
import json
from collections import ChainMap
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from deployments.spec.ensemble.secrets import decode_build_secrets
from deployments.spec.ensemble.workload.build import DOCKERFILE_MAX_BYTES
from deployments.spec.ensemble.workload.options import HOST, NO_NETWORK
from workers.executors.docker.proxies import PROXY_VARIABLES, strip_credentials
from workers.executors.docker.rules import dockerfile as rules
from workers.executors.docker.rules.dockerfile import Stage, Step
from workers.executors.docker.rules.instructions.copies import copy_of
from workers.executors.docker.rules.instructions.mounts import options_of
from workers.executors.docker.rules.instructions.words import Expansion, literal
from workers.executors.order import ExecutionRequest
from workers.images.access import OWNER
from workers.images.building.copying import copied, with_folder
from workers.images.building.files import Files
from workers.images.building.running import Command, Run
from workers.images.building.workbench import Workbench

ROOT: Final = frozenset({"", "0", "root", "0:0", "root:root"})


@dataclass(slots=True, kw_only=True)
class State:
    """A stage so far. The engine has not got its `lines` yet.

    It gets `volumes` only for the finished image: a volume would swallow what later commands write there. It gets
    `triggers` (ONBUILD) at the end of the stage, or it would carry them out. `command` is the line CMD of this stage.
    """

    stage: Stage
    image: str
    environment: dict[str, str]
    user: str
    folder: str
    arguments: dict[str, str] = field(default_factory=dict)
    volumes: list[str] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)
    triggers: list[str] = field(default_factory=list)
    command: str = ""


class Steps:
    """One build. `machine` is the platform of the engine, and `obtain` returns the id of an image for a platform."""

    def __init__(
        self,
        bench: Workbench,
        files: Files,
        request: ExecutionRequest,
        machine: str,
        obtain: Callable[[str, str], str],
    ) -> None:
        self._bench, self._files, self._request, self._obtain = bench, files, request, obtain
        self._build = bench.build
        # An ARG can bring its value into the image, so it never has the credentials of the machine's proxies.
        self._given = {name: strip_credentials(value) for name, value in bench.proxies.items()}
        self._given |= self._build.args
        self._known = rules.platform_arguments("BUILD", machine)
        self._known |= rules.platform_arguments("TARGET", request.workload.platform or machine)
        self._known |= self._given
        self._stages: Sequence[Stage] = ()
        self._results: dict[int, State] = {}
        self._begun = self._total = self._size = 0

    def run(self, text: str) -> str:
        """Return the id of the image. Raise Unbuildable or ExecutorError."""
        self._stages = rules.stages_of(text, self._known)
        needed = rules.needed(self._stages, self._build.target)
        self._total = sum(1 + len(stage.steps) for stage in needed)
        for stage in needed:
            self._say(stage.opening)
            state, triggers = self._opened(stage)
            for step in (*triggers, *stage.steps):
                self._say(step)
                with rules.expanding(step, ChainMap(state.arguments, state.environment)) as expansion:
                    self._do(state, step, expansion)
            if stage is needed[-1]:
                state.lines += [
                    rules.line_with("LABEL", {key: text}) for key, text in self._build.labels.items()
                ]
                state.lines += state.volumes
            state.lines += state.triggers
            self._settled(state)
            self._results[stage.number] = state
        return self._results[needed[-1].number].image

    def _say(self, step: Step) -> None:
        self._bench.proceed()
        self._begun += 1
        where = f"step {min(self._begun, self._total)} of {self._total}"
        self._bench.tell(where, step.shown)

    def _opened(self, stage: Stage) -> tuple[State, list[Step]]:
        """Return how a stage begins, and the steps that its image asks for (ONBUILD)."""
        base, earlier = stage.base, None
        if isinstance(base, int):
            earlier = self._results[base]
            image = earlier.image
        else:
            image = base if base == rules.SCRATCH else self._obtain(base, stage.platform)
        texts = self._bench.config(image).get("OnBuild") or ()
        image = self._bench.opened(image, f"LABEL {OWNER}={label_of(self._request.owner_did)}")
        config = self._bench.config(image)
        state = State(
            stage=stage,
            image=image,
            environment=dict(str(entry).partition("=")[::2] for entry in config.get("Env") or ()),
            user=str(config.get("User") or ""),
            folder=str(config.get("WorkingDir") or "/"),
            arguments=dict(earlier.arguments) if earlier else {},
            volumes=list(earlier.volumes) if earlier else [],
        )
        return state, [step for text in texts for step in rules.steps_of(str(text))]

    def _settled(self, state: State) -> str:
        """Give the engine the lines that wait, and return the image."""
        state.image, state.lines = self._bench.with_lines(state.image, state.lines), []
        return state.image

    def _do(self, state: State, step: Step, expansion: Expansion) -> None:
        if step.word == "RUN":
            self._run(state, step, expansion)
        elif step.word in ("COPY", "ADD"):
            self._copy(state, step, expansion)
        elif step.word == "WORKDIR":
            self._enter(state, step, rules.place_of(expansion.word(step.rest), state.folder))
        elif step.word == "ARG":
            for name, default in rules.arguments_of(step):
                value = self._given.get(name, self._known.get(name) if default is None else None)
                if value is not None or default is not None:
                    found = expansion.word(default or "") if value is None else value
                    state.arguments[name] = self._counted(step, found)
        elif step.word == "VOLUME":
            paths = [literal(expansion.word(word)) for word in rules.listed(step.rest) or step.rest.split()]
            state.volumes.append(self._counted(step, f"VOLUME {json.dumps(paths, ensure_ascii=False)}"))
        elif step.word == "ONBUILD":
            state.triggers.append(rules.line_of(step))
        else:
            state.lines.append(self._counted(step, _setting(state, step, expansion)))
            if step.word == "ENTRYPOINT" and state.command:
                # The engine drops the command of the image at this line, unless it has got both lines together.
                state.lines.append(state.command)

    def _counted(self, step: Step, text: str) -> str:
        """Return a text that stays in memory. Variables could make gigabytes of a short Dockerfile."""
        self._size += len(text)
        if self._size > 2 * DOCKERFILE_MAX_BYTES:
            raise step.fault(
                f"with its variables the Dockerfile has more than {DOCKERFILE_MAX_BYTES >> 19} MiB"
            )
        return text

    def _enter(self, state: State, step: Step, folder: str) -> None:
        if state.user not in ROOT:  # the engine would give a new folder to root
            image = self._settled(state)
            with rules.blaming(step):
                state.image = self._bench.remembered(
                    [image, folder, state.user],
                    lambda: with_folder(self._bench, self._files, image, folder, state.user),
                )[0]
        state.folder = folder
        state.lines.append(self._counted(step, f"WORKDIR {literal(folder)}"))

    def _copy(self, state: State, step: Step, expansion: Expansion) -> None:
        copy = copy_of(step, expansion, state.folder)
        source = self._image_of(state, step, copy.stage)
        if copy.is_plain and (source or not self._files.folder.leads_out):
            state.lines.append(self._counted(step, copy.line(copy.sources[0], source)))
            return
        image = self._settled(state)
        # The path of the Dockerfile decides which ignore file counts.
        origin = source or [
            self._build.context,
            self._build.dockerfile or None,
            bool(self._build.dockerfile_inline),
        ]
        with rules.blaming(step):
            state.image = self._bench.remembered(
                [image, repr(copy), origin], lambda: copied(self._bench, self._files, image, copy, source)
            )[0]

    def _run(self, state: State, step: Step, expansion: Expansion) -> None:
        options = options_of(step, expansion, state.folder)
        if options.network == HOST and self._build.network != HOST:
            raise step.fault(
                "the build has not the network of the host", "write `network: host` in its `build`"
            )
        image = self._settled(state)
        declared = ChainMap(state.arguments, state.environment)
        proxies = {
            name: value
            for name, value in self._bench.proxies.items()
            if declared.get(name) in (None, self._given[name])
        }
        arguments = {name: value for name, value in state.arguments.items() if name not in proxies}
        command = Command(
            words=rules.command_of(step, self._bench.config(image).get("Shell") or rules.SHELL, arguments),
            mounts=[replace(one, stage=self._image_of(state, step, one.stage)) for one in options.mounts],
            script=rules.script_of(step),
            offline=NO_NETWORK in (options.network, self._build.network),
            secrets=decode_build_secrets(self._request.workload),
            proxies=proxies,
            # Commands get these arguments without an ARG, and the image does not keep them.
            variables={
                name: value
                for name, value in self._build.args.items()
                if name.lower() in PROXY_VARIABLES and name not in state.environment
            },
        )
        # Somebody who may not use a secret of the site must not get what a command has made with it.
        mounted = {one.name for one in command.mounts}
        secrets = [secret.secret or None for secret in self._build.secrets if secret.id in mounted]
        with rules.blaming(step):
            run = Run(self._bench, self._files, image, command, anew=self._build.no_cache)
            state.image, known = run.result([self._build.extra_hosts or None, secrets])
        if known:
            self._bench.write("unchanged since an earlier build\n")

    def _image_of(self, state: State, step: Step, name: str) -> str:
        """Return the id of the stage or of the image that `from` names; an empty text without a name."""
        if not name:
            return ""
        number = rules.numbered(self._stages[: state.stage.number], name)
        if number is None:
            return self._obtain(name, state.stage.platform)
        if number not in self._results:
            raise step.fault(f"the stage {name[:60]} was left out, because only ONBUILD names it")
        return self._results[number].image


def _setting(state: State, step: Step, expansion: Expansion) -> str:
    """Return the line of an instruction that sets what containers begin with, and note what later steps need of it."""
    if step.word in ("ENV", "LABEL"):
        pairs = rules.pairs_of(step, expansion)
        if step.word == "ENV":
            state.environment |= pairs
            for name in pairs:
                state.arguments.pop(name, None)
        return rules.line_with(step.word, pairs)
    if step.word == "USER":
        state.user = expansion.word(step.rest)
        return f"USER {literal(state.user)}"
    if step.word in ("EXPOSE", "STOPSIGNAL"):
        return " ".join([step.word, *map(literal, expansion.word(step.rest).split())])
    line = rules.line_of(step)
    if step.word == "CMD":
        state.command = line
    return line


def label_of(owner_did: str) -> str:
    """Return the value of the label `OWNER` on the images that an owner builds."""
    return hashlib.sha256(owner_did.encode()).hexdigest()[:32]
