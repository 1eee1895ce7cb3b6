"""The commands that repeat a job in a fetched copy of its code."""

import posixpath
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from capabilities.rules.variables import drop_variables
from deployments.ensemble.fields.allocations import AllocationSpec
from deployments.ensemble.job_defaults import UNBUFFERED
from deployments.formats.input_report import REPORT_VARIABLE
from deployments.scripts.local_path import LOCAL_PATH_VARIABLE, encode_local_paths
from deployments.scripts.local_sources import PYPROJECT
from deployments.scripts.pins import Pins
from deployments.scripts.versions_file import VERSIONS_FILE

_OFFICIAL_IMAGE: Final = re.compile(r"python:(3\.[0-9.]+)")


@dataclass(frozen=True, slots=True)
class RepeatCommands:
    """The words after `dms`, and those of a local run, if uv can do that. Both begin in the subfolder `workdir`."""

    workdir: str
    dms_words: list[str]
    uv_words: list[str]


@dataclass(frozen=True, slots=True)
class RepeatedJob:
    """A job's task, the `folder` at which it had its project, and its versions.

    Its code names the `local_paths`, at which the project lay on the person's computer.
    """

    spec: AllocationSpec
    folder: str
    pins: Pins | None
    local_paths: Sequence[str] = ()

    def build_commands(self) -> RepeatCommands:
        """Return both commands."""
        workload = self.spec.workload
        # In the form with an image, the command always begins at the top of the upload.
        words = self._build_script_words() if workload.python else self._build_image_words()
        top = self._relativize(self.folder)
        # Ignore files have travelled, too, and all that is here has been sent before.
        dms_words = ["run", "--upload", top, "--include", top, *self._list_task_options(), *words]
        return RepeatCommands(posixpath.relpath(self._start, self.folder), dms_words, self._build_uv_words())

    @property
    def _start(self) -> str:
        workload = self.spec.workload
        return (
            workload.working_directory
            if workload.python and self._is_inside(workload.working_directory)
            else self.folder
        )

    def _is_inside(self, path: str) -> bool:
        return f"{path}/".startswith(f"{self.folder}/")

    def _relativize(self, path: str) -> str:
        return posixpath.relpath(path, self._start)

    def _list_task_options(self) -> list[str]:
        spec, workload = self.spec, self.spec.workload
        variables = [*self._list_variables(), *workload.secret_environment]
        if self.local_paths:
            variables.append(f"{LOCAL_PATH_VARIABLE}={encode_local_paths(self.local_paths)}")
        volumes = (
            f"{volume.src or volume.name}:{volume.mount_destination}{':ro' * volume.read_only}"
            for volume in spec.volumes
        )
        return [
            *_repeat_option("--gpu", [str(len(spec.resources.gpus))] if spec.resources.gpus else []),
            *_repeat_option("--env", variables),
            *_repeat_option("--volume", volumes),
            *_repeat_option("--dataset", (f"{file.dataset}:{file.path}" for file in workload.datasets)),
            *_repeat_option("--results", spec.named_results),
            *_repeat_option("--user", filter(None, [workload.user])),
            *_repeat_option("--workdir", filter(None, {workload.working_directory} - {self._start})),
        ]

    def _list_variables(self) -> list[str]:
        """Return those that the next `run` does not set by itself."""
        environment = drop_variables(self.spec.workload.environment, [LOCAL_PATH_VARIABLE, REPORT_VARIABLE])
        return [entry for entry in environment if entry != f"{UNBUFFERED}=1"]

    def _build_image_words(self) -> list[str]:
        workload = self.spec.workload
        program, arguments = workload.entrypoint[:1], workload.entrypoint[1:]
        return [*_repeat_option("--entrypoint", program), workload.image, "--", *arguments, *workload.cmd]

    def _build_script_words(self) -> list[str]:
        image, command = self.spec.workload.image, self._list_command_words()
        official = _OFFICIAL_IMAGE.fullmatch(image)
        return [
            *(("--python", official[1]) if official else ("--image", image)),
            *self._list_package_options(),
            *([] if "".join(command[:1]).endswith(".py") else ["--project"]),
            *command,
        ]

    def _list_command_words(self) -> list[str]:
        """Return the command, in which the paths into the project begin in the working directory."""
        words = [*filter(None, self.spec.workload.entrypoint), *self.spec.workload.cmd]
        if words[:1] == ["python"] and "".join(words[1:2]).endswith(".py"):
            del words[0]
        return list(map(self._translate_word, words))

    def _translate_word(self, word: str) -> str:
        option, equals, value = ("", "", word) if word.startswith("/") else word.partition("=")
        if self._start != self.spec.workload.working_directory or not self._is_inside(value):
            return word
        return f"{option}{equals}./{self._relativize(value)}{'/' * value.endswith('/')}"

    def _list_package_options(self) -> list[str]:
        python = self.spec.workload.python
        assert python is not None
        return [
            *_repeat_option("--extra", python.extras),
            *_repeat_option("--group", python.groups),
            *_repeat_option("--with", map(self._translate_word, python.additions)),
        ]

    def _build_uv_words(self) -> list[str]:
        workload = self.spec.workload
        if not (workload.python and (official := _OFFICIAL_IMAGE.fullmatch(workload.image))):
            return []
        project, file = workload.python.project or self._start, workload.python.dependencies
        requirements = [posixpath.join(self.folder, VERSIONS_FILE)] if self.pins else []
        if file in ("uv.lock", PYPROJECT):
            options = ["--project", self._relativize(project)]
            options += _repeat_option("--package", filter(None, [workload.python.package]))
        elif file == "setup.py":
            options = ["--no-project", "--with-editable", self._relativize(project)]
        elif file.endswith(".py"):  # uv reads the block of a script by itself
            options = []
        else:
            options = ["--no-project"]
            requirements += [posixpath.join(project, file)] if file else []
        variables = self._list_variables()
        return [
            *(["env", *variables] if variables else []),
            *("uv", "run", "--python", official[1], *options),
            *_repeat_option("--with-requirements", map(self._relativize, requirements)),
            *self._list_package_options(),
            *self._list_command_words(),
        ]


def _repeat_option(name: str, values: Iterable[str]) -> list[str]:
    return [word for value in values for word in (name, value)]
