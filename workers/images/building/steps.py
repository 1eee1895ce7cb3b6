"""Carries out the instructions of a Dockerfile, stage by stage."""

import hashlib
import json
from collections import ChainMap
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from capabilities.rules.variables import parse_variables
from deployments.ensemble.secrets import decode_build_secrets
from deployments.ensemble.workload.build import DOCKERFILE_MAX_BYTES
from deployments.ensemble.workload.options import HOST, NO_NETWORK
from deployments.images import dockerfile
from deployments.images.dockerfile import BuildStage, Expansion, Instruction, quote_literal
from workers.docker.proxies import PROXY_VARIABLES, strip_credentials
from workers.docker.rules.build_instructions import parse_copy_instruction, parse_run_options
from workers.executors.order import ExecutionRequest
from workers.images.access import OWNER
from workers.images.building.copy_step import add_working_folder, apply_copy
from workers.images.building.files import BuildFiles
from workers.images.building.run_step import RunCommand, RunStep
from workers.images.building.workbench import Workbench

ROOT: Final = frozenset({"", "0", "root", "0:0", "root:root"})


@dataclass(slots=True, kw_only=True)
class StageState:
    """A stage so far. The engine has not got its `lines` yet.

    It gets `volumes` only for the finished image: a volume would swallow what later commands write there. It gets
    `triggers` (ONBUILD) at the end of the stage, or it would carry them out. `command` is the line CMD of this stage.
    """

    stage: BuildStage
    image: str
    environment: dict[str, str]
    user: str
    folder: str
    arguments: dict[str, str] = field(default_factory=dict)
    volumes: list[str] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)
    triggers: list[str] = field(default_factory=list)
    command: str = ""


class DockerfileInterpreter:
    """One build. `machine` is the platform of the engine, and `obtain` returns the id of an image for a platform."""

    def __init__(
        self,
        bench: Workbench,
        files: BuildFiles,
        request: ExecutionRequest,
        machine: str,
        obtain: Callable[[str, str], str],
    ) -> None:
        self._bench, self._files, self._request, self._obtain = bench, files, request, obtain
        self._build = bench.build
        # An ARG can bring its value into the image, so it never has the credentials of the machine's proxies.
        self._build_args = {name: strip_credentials(value) for name, value in bench.proxies.items()}
        self._build_args |= self._build.args
        self._global_args = dockerfile.build_platform_arguments("BUILD", machine)
        self._global_args |= dockerfile.build_platform_arguments(
            "TARGET", request.workload.platform or machine
        )
        self._global_args |= self._build_args
        self._stages: Sequence[BuildStage] = ()
        self._results: dict[int, StageState] = {}
        self._begun = self._total = self._size = 0

    def run(self, text: str) -> str:
        """Return the id of the image. Raise DockerfileError or ExecutorError."""
        self._stages = dockerfile.parse_stages(text, self._global_args)
        needed = dockerfile.list_required_stages(self._stages, self._build.target)
        self._total = sum(1 + len(stage.steps) for stage in needed)
        for stage in needed:
            self._report_step(stage.opening)
            state, triggers = self._start_stage(stage)
            for step in (*triggers, *stage.steps):
                self._report_step(step)
                with dockerfile.open_expansion(
                    step, ChainMap(state.arguments, state.environment)
                ) as expansion:
                    self._execute_instruction(state, step, expansion)
            if stage is needed[-1]:
                state.lines += [
                    dockerfile.format_key_value_line("LABEL", {key: text})
                    for key, text in self._build.labels.items()
                ]
                state.lines += state.volumes
            state.lines += state.triggers
            self._flush_lines(state)
            self._results[stage.number] = state
        return self._results[needed[-1].number].image

    def _report_step(self, step: Instruction) -> None:
        self._bench.raise_if_aborted()
        self._begun += 1
        where = f"step {min(self._begun, self._total)} of {self._total}"
        self._bench.report_step(where, step.summary)

    def _start_stage(self, stage: BuildStage) -> tuple[StageState, list[Instruction]]:
        """Return how a stage begins, and the steps that its image asks for (ONBUILD)."""
        base, earlier = stage.base, None
        if isinstance(base, int):
            earlier = self._results[base]
            image = earlier.image
        else:
            image = base if base == dockerfile.SCRATCH else self._obtain(base, stage.platform)
        texts = self._bench.fetch_config(image).get("OnBuild") or ()
        image = self._bench.copy_for_owner(
            image, f"LABEL {OWNER}={compute_owner_label(self._request.owner_did)}"
        )
        config = self._bench.fetch_config(image)
        state = StageState(
            stage=stage,
            image=image,
            environment=parse_variables(config.get("Env") or ()),
            user=str(config.get("User") or ""),
            folder=str(config.get("WorkingDir") or "/"),
            arguments=dict(earlier.arguments) if earlier else {},
            volumes=list(earlier.volumes) if earlier else [],
        )
        return state, [step for text in texts for step in dockerfile.parse_instructions(str(text))]

    def _flush_lines(self, state: StageState) -> str:
        """Give the engine the lines that wait, and return the image."""
        state.image, state.lines = self._bench.apply_lines(state.image, state.lines), []
        return state.image

    def _execute_instruction(self, state: StageState, step: Instruction, expansion: Expansion) -> None:
        if step.word == "RUN":
            self._run(state, step, expansion)
        elif step.word in ("COPY", "ADD"):
            self._copy(state, step, expansion)
        elif step.word == "WORKDIR":
            self._set_workdir(
                state, step, dockerfile.resolve_build_path(expansion.expand_word(step.rest), state.folder)
            )
        elif step.word == "ARG":
            for name, default in dockerfile.parse_arg_defaults(step):
                value = self._build_args.get(name, self._global_args.get(name) if default is None else None)
                if value is not None or default is not None:
                    resolved = expansion.expand_word(default or "") if value is None else value
                    state.arguments[name] = self._count_expanded(step, resolved)
        elif step.word == "VOLUME":
            paths = [
                quote_literal(expansion.expand_word(word))
                for word in dockerfile.parse_json_words(step.rest) or step.rest.split()
            ]
            state.volumes.append(
                self._count_expanded(step, f"VOLUME {json.dumps(paths, ensure_ascii=False)}")
            )
        elif step.word == "ONBUILD":
            state.triggers.append(dockerfile.format_engine_line(step))
        else:
            state.lines.append(self._count_expanded(step, _apply_setting(state, step, expansion)))
            if step.word == "ENTRYPOINT" and state.command:
                # The engine drops the command of the image at this line, unless it has got both lines together.
                state.lines.append(state.command)

    def _count_expanded(self, step: Instruction, text: str) -> str:
        """Return a text that stays in memory. Variables could make gigabytes of a short Dockerfile."""
        self._size += len(text)
        if self._size > 2 * DOCKERFILE_MAX_BYTES:
            raise step.build_error(
                f"with its variables the Dockerfile has more than {DOCKERFILE_MAX_BYTES >> 19} MiB"
            )
        return text

    def _set_workdir(self, state: StageState, step: Instruction, folder: str) -> None:
        if state.user not in ROOT:  # the engine would give a new folder to root
            image = self._flush_lines(state)
            with dockerfile.attribute_errors_to(step):
                state.image = self._bench.get_or_build_step(
                    [image, folder, state.user],
                    lambda: add_working_folder(self._bench, self._files, image, folder, state.user),
                )[0]
        state.folder = folder
        state.lines.append(self._count_expanded(step, f"WORKDIR {quote_literal(folder)}"))

    def _copy(self, state: StageState, step: Instruction, expansion: Expansion) -> None:
        copy = parse_copy_instruction(step, expansion, state.folder)
        source = self._resolve_from_image(state, step, copy.stage)
        if copy.is_plain and (source or not self._files.folder.has_escaping_link):
            state.lines.append(self._count_expanded(step, copy.format_line(copy.sources[0], source)))
            return
        image = self._flush_lines(state)
        # The path of the Dockerfile decides which ignore file counts.
        origin = source or [
            self._build.context,
            self._build.dockerfile or None,
            bool(self._build.dockerfile_inline),
        ]
        with dockerfile.attribute_errors_to(step):
            state.image = self._bench.get_or_build_step(
                [image, repr(copy), origin], lambda: apply_copy(self._bench, self._files, image, copy, source)
            )[0]

    def _run(self, state: StageState, step: Instruction, expansion: Expansion) -> None:
        options = parse_run_options(step, expansion, state.folder)
        if options.network == HOST and self._build.network != HOST:
            raise step.build_error(
                "the build has not the network of the host", "write `network: host` in its `build`"
            )
        image = self._flush_lines(state)
        declared = ChainMap(state.arguments, state.environment)
        proxies = {
            name: value
            for name, value in self._bench.proxies.items()
            if declared.get(name) in (None, self._build_args[name])
        }
        arguments = {name: value for name, value in state.arguments.items() if name not in proxies}
        command = RunCommand(
            words=dockerfile.build_run_command(
                step, self._bench.fetch_config(image).get("Shell") or dockerfile.SHELL, arguments
            ),
            mounts=[
                replace(mount, stage=self._resolve_from_image(state, step, mount.stage))
                for mount in options.mounts
            ],
            script=dockerfile.find_heredoc_script(step),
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
        mounted = {mount.name for mount in command.mounts}
        secrets = [secret.secret or None for secret in self._build.secrets if secret.id in mounted]
        with dockerfile.attribute_errors_to(step):
            run = RunStep(self._bench, self._files, image, command, anew=self._build.no_cache)
            state.image, was_cached = run.build_image([self._build.extra_hosts or None, secrets])
        if was_cached:
            self._bench.write("unchanged since an earlier build\n")

    def _resolve_from_image(self, state: StageState, step: Instruction, name: str) -> str:
        """Return the id of the stage or of the image that `from` names; an empty text without a name."""
        if not name:
            return ""
        number = dockerfile.find_stage_number(self._stages[: state.stage.number], name)
        if number is None:
            return self._obtain(name, state.stage.platform)
        if number not in self._results:
            raise step.build_error(f"the stage {name[:60]} was left out, because only ONBUILD names it")
        return self._results[number].image


def _apply_setting(state: StageState, step: Instruction, expansion: Expansion) -> str:
    """Return the line of an instruction that sets what containers begin with, and note what later steps need of it."""
    if step.word in ("ENV", "LABEL"):
        pairs = dockerfile.parse_key_values(step, expansion)
        if step.word == "ENV":
            state.environment |= pairs
            for name in pairs:
                state.arguments.pop(name, None)
        return dockerfile.format_key_value_line(step.word, pairs)
    if step.word == "USER":
        state.user = expansion.expand_word(step.rest)
        return f"USER {quote_literal(state.user)}"
    if step.word in ("EXPOSE", "STOPSIGNAL"):
        return " ".join([step.word, *map(quote_literal, expansion.expand_word(step.rest).split())])
    line = dockerfile.format_engine_line(step)
    if step.word == "CMD":
        state.command = line
    return line


def compute_owner_label(owner_did: str) -> str:
    """Return the value of the label `OWNER` on the images that an owner builds."""
    return hashlib.sha256(owner_did.encode()).hexdigest()[:32]
