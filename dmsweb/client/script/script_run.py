"""Makes an ordinary task of a script: an image, an upload, a command, and the packages to install."""

import os
import posixpath
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from deployments.monitoring.code import COMMIT, UNCOMMITTED
from deployments.spec.ensemble.job_defaults import derive_job_name
from deployments.spec.ensemble.workload.python import PythonEnvironment
from deployments.spec.python.dependencies import Project, find_project
from dmsweb.client.errors import InvalidArgument
from dmsweb.client.files.results.mapping import ResultMapping
from dmsweb.client.files.selection.git import read_commit
from dmsweb.client.files.selection.upload import SelectedUpload, UploadOptions
from dmsweb.client.script.command import (
    ScriptCommand,
    is_script_form,
    parse_project_command,
    parse_script_command,
)
from dmsweb.client.script.hints import explain_misplaced_option, explain_missing_module
from dmsweb.client.script.project import LocalTree
from dmsweb.client.single_task import FOLDER, SingleTask


@dataclass(frozen=True, slots=True)
class ScriptOptions:
    """The options of `run` that only a script has. With `project`, any command runs like one."""

    project: bool = False
    extras: Sequence[str] = ()
    groups: Sequence[str] = ()
    additions: Sequence[str] = ()
    python: str = ""
    image: str = ""


@dataclass(frozen=True, slots=True)
class ScriptRun:
    """A command in its project. `folder` travels, and the command begins in `start`, which lies in that."""

    command: ScriptCommand
    options: ScriptOptions
    project: Project
    folder: Path
    start: Path

    @classmethod
    def find(
        cls, words: Sequence[str], options: ScriptOptions, upload: Path | str | None
    ) -> ScriptRun | None:
        """Return the run for the words of `run`; None if they begin with an image. Raises InvalidArgument."""
        if options.python and options.image:
            raise InvalidArgument("--python excludes --image: an image has its own Python")
        if not (
            options.project or is_script_form(words, has_upload=upload is not None and not options.image)
        ):
            if options.python or options.image:
                raise InvalidArgument(
                    "--python and --image need a script, or --project with any other command"
                )
            if options.extras or options.groups or options.additions:
                raise InvalidArgument(
                    "--extra, --group and --with need a script: an image has its own packages"
                )
            return None
        if isinstance(upload, str):
            raise InvalidArgument("a script runs from a folder of this computer; clone the repository first")
        command = parse_project_command(words) if options.project else parse_script_command(words)
        # A module is found from the working directory, which must therefore travel.
        origin = Path.cwd() if command.file is None or command.file_index is None else command.file.parent
        upload = upload and upload.resolve()
        if upload and not origin.is_relative_to(upload):
            raise InvalidArgument(f"--upload {upload} does not contain {command.file or origin}")
        script = None if command.file_index is None else command.file
        project = find_project(LocalTree(), origin, script, within=upload, has_packages=bool(options.image))
        if project.is_personal and command.file_index is None and not upload:
            raise InvalidArgument(f"{origin} is no project; change into the project's folder")
        if (options.extras or options.groups) and not (
            project.dependencies and project.dependencies.has_extras
        ):
            raise InvalidArgument(
                f"--extra and --group need a pyproject.toml with dependencies in {project.folder}"
            )
        if upload and not project.folder.is_relative_to(upload):
            project = replace(project, folder=upload)
        folder = upload or project.find_enclosing_folder()
        start = Path.cwd() if Path.cwd().is_relative_to(folder) else project.folder
        return cls(command, options, project, folder, start)

    def complete_task(self, task: SingleTask) -> SingleTask:
        """Return the task that runs the script with the options of `task`. Raises InvalidArgument or Refusal."""
        if task.entrypoint or task.sleep_after:
            raise InvalidArgument(
                "a script excludes --entrypoint and --sleep-after; they need the form run --upload . IMAGE COMMAND"
            )
        dependencies = self.project.dependencies
        python = PythonEnvironment(
            project=self._map_to_container(self.project.folder),
            dependencies=dependencies.file if dependencies else "",
            package=self.project.workspace_member,
            extras=tuple(self.options.extras),
            groups=tuple(self.options.groups),
            additions=tuple(self.options.additions),
        )
        return replace(
            task,
            image=self.options.image or self.project.choose_image(self.options.python),
            image_entrypoint=not self.options.image,
            command=self._translate_words(is_moved=bool(task.workdir)),
            python=python,
            has_upload=True,
            workdir=task.workdir or self._map_to_container(self.start),
            name=task.name or self._derive_name(),
        )

    def complete_upload_options(self, options: UploadOptions) -> UploadOptions:
        """Return the options with the files that always travel."""
        files = self.project.list_required_files()
        if self.command.file:
            files = [self.command.file] if self._is_script_alone else [self.command.file, *files]
        required = [
            file.relative_to(self.folder).as_posix() for file in files if file.is_relative_to(self.folder)
        ]
        return replace(
            options, required=required, is_required_only=self._is_script_alone, uses_dockerignore=False
        )

    def describe_commit(self, upload: SelectedUpload) -> dict[str, str]:
        """Return the `metadata` with the project's Git commit, and whether the files that travel differ from it."""
        commit = (
            None if self._is_script_alone else read_commit(self.folder, upload.selection.sent.__contains__)
        )
        return {COMMIT: commit.id, UNCOMMITTED: str(commit.has_changes).lower()} if commit else {}

    def map_result(self, text: str) -> ResultMapping:
        """Return the place of a result. Unless it is named, that is where the script would write it here."""
        mapping = ResultMapping.parse(text)
        is_elsewhere = self.start != Path.cwd() and not mapping.chosen
        return replace(mapping, here=self.start / mapping.here) if is_elsewhere else mapping

    def explain_failure(self, output: str) -> list[str]:
        """Return hints for a job that has failed with this output."""
        arguments = self.command.words[(self.command.file_index or 0) + 1 :]
        hints = (explain_missing_module(output, self.project), explain_misplaced_option(arguments))
        return [hint for hint in hints if hint]

    @property
    def _is_script_alone(self) -> bool:
        return self.project.is_personal and self.folder == self.project.folder

    def _derive_name(self) -> str:
        words, index = self.command.words, self.command.file_index
        if index is not None and not self.options.project:
            words = [posixpath.basename(words[index]), *words[index + 1 :]]
        return derive_job_name(" ".join(words))

    def _map_to_container(self, path: Path) -> str:
        return posixpath.normpath(posixpath.join(FOLDER, path.relative_to(self.folder).as_posix()))

    def _translate_words(self, *, is_moved: bool) -> list[str]:
        """Return the command, with the paths that lead into the project as the container has them."""
        words = [self._translate_argument(word) for word in self.command.words]
        file, index = self.command.file, self.command.file_index
        if file and index is not None:
            path = self._map_to_container(file) if is_moved else os.path.relpath(file, self.start)
            # A program without a slash would be looked up in PATH.
            words[index] = f"./{path}" if path.startswith("-") or (index == 0 and "/" not in path) else path
        return words

    def _translate_argument(self, word: str) -> str:
        option, equals, value = word.partition("=") if word.startswith("-") else ("", "", word)
        is_other_spelling = value.startswith("/") or ("/" in value and self.start != Path.cwd())
        path = Path(os.path.abspath(value))  # noqa: PTH100 - a link inside the project travels as a link
        if is_other_spelling and path.is_relative_to(self.folder) and not self._is_script_alone:
            return option + equals + self._map_to_container(path) + ("/" if value.endswith("/") else "")
        return word
