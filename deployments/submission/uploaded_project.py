"""Finds the image and the packages for a command in an upload, as `run` does on the person's computer."""

from dataclasses import dataclass
from functools import lru_cache, partial

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.python import PythonEnvironment
from deployments.formats.entries import FILE, is_digest
from deployments.scripts.chosen_folder import ChosenFolder, ProjectCommand
from deployments.scripts.dependencies import READ_MAX_BYTES
from deployments.scripts.notebooks import list_runner_packages
from deployments.uploads.project_folder import UploadedFolder
from deployments.uploads.services import get_upload_store


@dataclass(frozen=True, slots=True)
class ProjectExecution:
    """The members of an execution that follow from its project."""

    image: str
    command: tuple[str, ...]
    python: PythonEnvironment


def require_upload(owner: Identity, digest: str) -> None:
    """Raise Refusal unless the person has this upload."""
    if not digest:
        raise Refusal("files_missing", "no folder has arrived", status=409, hint="choose the folder")
    if not (is_digest(digest) and get_upload_store(owner).has_bundle(digest)):
        raise Refusal(
            "files_missing", "the site does not have this folder", status=409, hint="choose it again"
        )


@lru_cache(maxsize=64)  # an upload never changes, and the form plans each of its sizes
def find_project_execution(
    owner: Identity, digest: str, words: tuple[str, ...], workdir: str = ""
) -> ProjectExecution:
    """Return how a command runs in one of the person's uploads. Raises Refusal."""
    require_upload(owner, digest)
    upload = UploadedFolder(get_upload_store(owner), digest)
    folder = ChosenFolder(
        lambda path: upload.detect_kind(path) == FILE,
        partial(upload.read_beginning, max_bytes=READ_MAX_BYTES),
    )
    command = ProjectCommand.find(folder, words, workdir)
    project = command.project
    python = PythonEnvironment(
        project=str(project.folder),
        dependencies=project.dependencies.file if project.dependencies else "",
        package=project.workspace_member,
        additions=list_runner_packages(command.words),
    )
    return ProjectExecution(project.choose_image(), tuple(command.words), python)
