"""Carries out the instructions of a Dockerfile, stage by stage."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from deployments.ensemble.members.container import BUILD
from deployments.ensemble.members.surroundings import PLATFORM
from workers.executors.base import ExecutionRequest
from workers.executors.docker.images.access import OWNER
from workers.executors.docker.images.workbench import Workbench
from workers.executors.docker.rules import dockerfile as rules
from workers.executors.docker.rules.dockerfile import Stage, Step


class Steps:
    """One build. `machine` is the platform of the engine, and `obtain` returns the id of an image for a platform."""

    def __init__(
        self, bench: Workbench, request: ExecutionRequest, machine: str, obtain: Callable[[str, str], str]
    ) -> None:
        self._bench = bench
        self._request = request
        self._build: Mapping[str, Any] = request.params[BUILD]
        self._machine = machine
        self._obtain = obtain
        self._results: dict[int, str] = {}
        self._begun = self._total = 0

    def run(self, text: str) -> str:
        """Return the id of the image. Raise Unbuildable or ExecutorError."""
        given = {str(name): str(value) for name, value in (self._build.get("args") or {}).items()}
        known = rules.platform_arguments("BUILD", self._machine)
        known |= rules.platform_arguments("TARGET", str(self._request.params.get(PLATFORM) or self._machine))
        known |= given
        stages = rules.stages_of(text, known)
        needed = rules.needed(stages, str(self._build.get("target") or ""))
        self._total = sum(1 + len(stage.steps) for stage in needed)
        for stage in needed:
            self._stage(stage, stages, known, given, last=stage is needed[-1])
        return self._results[needed[-1].number]

    def _stage(
        self,
        stage: Stage,
        stages: Sequence[Stage],
        known: Mapping[str, str],
        given: Mapping[str, str],
        *,
        last: bool,
    ) -> None:
        """Do the steps of one stage. The engine gets those between two commands at once."""

        def resolve(said: str) -> str:
            number = rules.numbered(stages[: stage.number], said)
            return self._obtain(said, stage.platform) if number is None else self._results[number]

        self._say(stage.opening)
        image, triggers = self._opened(stage)
        arguments: dict[str, str] = {}
        lines: list[str] = []
        at_last: list[str] = []
        for step in (*triggers, *stage.steps):
            self._say(step)
            if step.word == "RUN":
                lines += rules.mounted(step, resolve)
                image, lines = self._bench.with_lines(image, lines, arguments), []
                image = self._ran(image, step, arguments)
            elif step.word == "ARG":
                for name, default in rules.arguments_of(step):
                    if default is not None and "$" in default:
                        image, lines = self._bench.with_lines(image, lines, arguments), []
                        default = rules.filled(default, arguments | _environment(self._bench.config(image)))
                    value = given.get(name, known.get(name) if default is None else default)
                    if value is not None:
                        arguments[name] = value
            elif step.word == "ONBUILD":
                # The engine would carry it out as soon as it gets further steps.
                at_last.append(rules.line_of(step, resolve))
            else:
                lines.append(rules.line_of(step, resolve))
        if last:
            labels = {str(key): str(value) for key, value in (self._build.get("labels") or {}).items()}
            lines += [f"LABEL {rules.quoted(key)}={rules.quoted(value)}" for key, value in labels.items()]
        self._results[stage.number] = self._bench.with_lines(image, [*lines, *at_last], arguments)

    def _say(self, step: Step) -> None:
        self._begun += 1
        where = f"step {min(self._begun, self._total)} of {self._total}"
        self._bench.tell(where, step.shown)

    def _ran(self, image: str, step: Step, arguments: Mapping[str, str]) -> str:
        config = self._bench.config(image)
        own = {name: value for name, value in arguments.items() if name not in _environment(config)}
        command = rules.command_of(step, config.get("Shell") or rules.SHELL, own)
        return self._bench.ran(image, command, offline="network=none" in rules.flags_of(step)[0])

    def _opened(self, stage: Stage) -> tuple[str, list[Step]]:
        """Return the image with which a stage begins, and the steps that this image asks for (ONBUILD)."""
        base, platform = stage.base, stage.platform
        if isinstance(base, int):
            image = self._results[base]
        else:
            image = base if base == rules.SCRATCH else self._obtain(base, platform)
        texts = self._bench.config(image).get("OnBuild") or ()
        triggers = [step for text in texts for step in rules.steps_of(str(text))]
        return self._bench.opened(image, f"LABEL {OWNER}={label_of(self._request.owner_did)}"), triggers


def label_of(owner_did: str) -> str:
    """Return the value of the label `OWNER` on the images that an owner builds."""
    return hashlib.sha256(owner_did.encode()).hexdigest()[:32]


def _environment(config: Mapping[str, Any]) -> dict[str, str]:
    return dict(str(entry).partition("=")[::2] for entry in config.get("Env") or ())
