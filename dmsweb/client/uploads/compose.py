"""The one reader of a compose project on this machine: which files, variables and profiles count, and what they say."""

import os
import stat
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.rules.refusal import Refusal
from deployments.compose.file_names import DOTENV, NAMES, OVERRIDES
from deployments.compose.notes import FolderLister, TextFileReader, Translation
from deployments.compose.project.variables import VARIABLE as NAME_VARIABLE
from deployments.compose.project.variables import load_variables_quietly
from deployments.compose.translation import (
    SERVICE_PROFILE_PREFIX,
    ProjectOutline,
    read_project_outline,
    translate_compose,
)
from dmsweb.client.uploads.uploads import Uploads

STREAM = "-"
# A folder with more entries travels in parts.
FILES_MAX = 200


@dataclass(frozen=True, slots=True)
class ComposeFiles:
    """The files of a project, with its profiles. No `env_files` stands for the `.env` in `folder`.

    Relative paths begin in `folder`.
    """

    files: tuple[str, ...]
    profiles: frozenset[str]
    env_files: tuple[str, ...]
    folder: Path

    @classmethod
    def find(
        cls,
        files: Sequence[str],
        profiles: Sequence[str],
        env_files: Sequence[str],
        log: Callable[[str], None],
        directory: Path | None = None,
    ) -> ComposeFiles | None:
        """Complete the options of a verb as Compose does, from variables and the folder. None if there is no file."""
        env_files = tuple(env_files or filter(None, os.environ.get("COMPOSE_ENV_FILES", "").split(",")))
        variables = _load_variables(
            env_files, directory or (get_project_folder(files[0]) if files else Path.cwd())
        )
        if not (paths := tuple(files) or _discover_compose_files(variables, log, directory)):
            return None
        folder = directory or get_project_folder(paths[0])
        if not (files or env_files or directory) and (Path.cwd() / DOTENV).is_file() and folder != Path.cwd():
            # The variables of this folder come before those beside the file.
            env_files = tuple(
                str(candidate / DOTENV)
                for candidate in (folder, Path.cwd())
                if (candidate / DOTENV).is_file()
            )
        profile_names = profiles or variables.get("COMPOSE_PROFILES", "").split(",")
        return cls(paths, frozenset(profile.strip() for profile in profile_names) - {""}, env_files, folder)

    def read_outline(self) -> ProjectOutline | None:
        """Return the project's name and services, which takes less time than its translation."""
        return read_project_outline(
            [(name, read_compose(name)) for name in self.files],
            project=self.folder.name,
            variables=_load_variables(self.env_files, self.folder),
            contents=make_bytes_reader(self.folder),
            profiles=self.profiles,
        )

    def translate(
        self,
        *,
        services: Sequence[str] = (),
        name: str = "",
        content: bytes | None = None,
        numbers: Numbers = NUMBERS,
        uploads: Uploads | None = None,
    ) -> Translation:
        """Return the ensemble, with these `services` whatever their profiles are.

        See `translate_compose_files` for the rest.
        """
        return translate_compose_files(
            self.files,
            self.folder,
            profiles=[*self.profiles, *(SERVICE_PROFILE_PREFIX + service for service in services if service)],
            env_files=self.env_files,
            name=name,
            content=content,
            numbers=numbers,
            uploads=uploads,
        )


def _load_variables(env_files: Sequence[str], folder: Path) -> Mapping[str, str]:
    """Return the caller's variables, and those of these files or else of the `.env` in `folder`."""
    if not env_files and (folder / DOTENV).is_file():
        env_files = (str(folder / DOTENV),)
    return load_variables_quietly([(name, read_compose(name)) for name in env_files], os.environ)


def _discover_compose_files(
    variables: Mapping[str, str], log: Callable[[str], None], directory: Path | None
) -> tuple[str, ...]:
    """Return COMPOSE_FILE, or the compose file in this folder or the nearest one above, with its override."""
    if configured := variables.get("COMPOSE_FILE"):
        return tuple(configured.split(variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep))
    for folder in (directory, *directory.parents) if directory else (Path(), *Path.cwd().parents):
        existing = [str(folder / name) for name in NAMES if (folder / name).is_file()]
        if existing:
            if len(existing) > 1:
                log(f"{existing[0]} is used, not {', '.join(existing[1:])}")
            overrides = [str(folder / name) for name in OVERRIDES if (folder / name).is_file()]
            return (existing[0], *overrides[:1])
    return ()


def get_project_folder(file: str) -> Path:
    """Return the folder in which the relative paths of a compose file begin."""
    return Path.cwd() if file == STREAM else Path(file).resolve().parent


def translate_compose_files(
    files: Sequence[str],
    folder: Path,
    *,
    profiles: Sequence[str] = (),
    env_files: Sequence[str] = (),
    name: str = "",
    content: bytes | None = None,
    numbers: Numbers = NUMBERS,
    uploads: Uploads | None = None,
) -> Translation:
    """Translate compose files on this machine, with its variables. `content` is that of the first, if it is known.

    `uploads` gets the files that must be uploaded; without it they are left out. `name` overrides the project's.
    """
    uploads = uploads or Uploads(packs=False)
    uploads.folder = folder
    return translate_compose(
        read_compose(files[0]) if content is None else content,
        more=[(file, read_compose(file)) for file in files[1:]],
        project="" if files[0] == STREAM else folder.name,
        environ={**os.environ, NAME_VARIABLE: name} if name else os.environ,
        dotenv=[(file, read_compose(file)) for file in env_files] if env_files else None,
        files=make_text_reader(folder),
        contents=make_bytes_reader(folder),
        folders=make_folder_lister(folder),
        beside=uploads,
        profiles=frozenset(profiles),
        numbers=numbers,
    )


def read_compose(file: str) -> bytes:
    """Return the content of a compose file, or of standard input. Raises Refusal if it cannot be read."""
    limit = NUMBERS.ensemble_max_bytes + 1
    try:
        if file == "-":
            return sys.stdin.buffer.read(limit)
        with Path(file).open("rb") as stream:
            return stream.read(limit)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        raise Refusal(
            "unreadable_file",
            f"{file}: {reason}",
            hint="give the path of a file that you may read, or - for standard input",
        ) from None


def make_folder_lister(folder: Path) -> FolderLister:
    """Return a function that lists the files below a folder relative to `folder`, if they are few."""

    def list_files(name: str) -> Sequence[str]:
        root = folder / Path(name).expanduser()
        paths = list(islice(root.rglob("*"), FILES_MAX + 1)) if root.is_dir() else []
        if len(paths) > FILES_MAX:
            return ()
        return sorted(str(path.relative_to(root)) for path in paths if path.is_file())

    return list_files


def make_text_reader(folder: Path) -> TextFileReader:
    """Return a function that reads text files relative to `folder`, up to the size limit of an ensemble."""
    read = make_bytes_reader(folder)

    def read_text(name: str) -> str | None:
        try:
            data = read(name)
            return None if data is None or len(data) > NUMBERS.ensemble_max_bytes else data.decode("utf-8")
        except Refusal, UnicodeDecodeError:
            return None  # the file travels in parts, or the translation says that it cannot

    return read_text


def make_bytes_reader(folder: Path) -> Callable[[str], bytes | None]:
    """Return a function that reads files relative to `folder`, as `read_compose` does; None for a missing one."""

    def read(name: str) -> bytes | None:
        try:
            path = folder / Path(name).expanduser()
            mode = path.stat().st_mode
        except OSError, ValueError, RuntimeError:
            return None
        if stat.S_ISFIFO(mode):
            detail = f"{name} is a named pipe, and reading it might never end"
            raise Refusal(
                "unreadable_file", detail, hint="make it a file; --env-file reads a pipe in place of .env"
            )
        # A folder .env is often a virtual environment.
        return read_compose(str(path.absolute())) if stat.S_ISREG(mode) else None

    return read
