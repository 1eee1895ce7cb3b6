"""The input of `deploy` and `plan`: an ensemble, or compose files, which are converted on the fly."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any

import click

from deployments.compose.notes import Translation
from deployments.compose.translation import ProjectOutline
from deployments.ensemble.parse import parse_ensemble
from deployments.formats.answers import Doubt
from deployments.rules.names import NAME_MAX, derive_deployment_name
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.project_options import get_project_options
from dmsweb.cli.files.folder_option import include_option
from dmsweb.client import answers
from dmsweb.client.uploads.compose import ComposeFiles
from dmsweb.client.uploads.source import (
    finish_ensemble_text,
    read_project_files,
)
from dmsweb.client.uploads.uploads import Uploads
lazy from dmsweb.client.sites.choice import choose_site_for_files
lazy from dmsweb.client.sites.lookup import WorkKind
lazy from dmsweb.client.submission import DeploymentOptions


@dataclass(frozen=True, slots=True)
class SourceOptions:
    """The options with which a person names the files. Without files, those of compose in the folder count.

    `service` is included whatever its profile is.
    """

    files: tuple[str, ...]
    profiles: tuple[str, ...] = ()
    env_files: tuple[str, ...] = ()
    service: str = ""

    def find_files(self, session: Session) -> ComposeFiles | None:
        """Return the files that these options mean; None if there are none."""
        return ComposeFiles.find(
            self.files, self.profiles, self.env_files, session.output.log, get_project_options().directory
        )


def source_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of `SourceOptions`, and `--include` for its uploads, to a verb."""
    for option in (
        include_option,
        click.option(
            "--env-file",
            "env_files",
            multiple=True,
            metavar="FILE",
            help="Compose file: variables, in place of .env beside it. Later files override earlier ones.",
        ),
        click.option(
            "--profile", "profiles", multiple=True, help="Compose file: include this profile; * for all."
        ),
        click.option(
            "--file",
            "-f",
            "files",
            multiple=True,
            help="Ensemble or compose file; - reads standard input. Several compose files are merged. Default: the "
            "compose file in this folder.",
        ),
    ):
        command = option(command)
    return command


file_arguments = click.argument("named_files", metavar="[FILE]...", nargs=-1)


def choose_files(arguments: tuple[str, ...], options: tuple[str, ...]) -> tuple[str, ...]:
    """Return the files that are named as arguments, or with -f. Beside -f, an argument is probably a mistake."""
    if arguments and options:
        raise click.UsageError(f"unexpected extra argument ({arguments[0]}): the file is already named")
    return arguments or options


def choose_site_for_source(
    session: Session,
    source: SourceOptions,
    options: DeploymentOptions,
    *,
    is_array: bool = False,
    is_schedule: bool = False,
) -> str:
    """Select the joined site for these files, and return the machine that `options.on` names there, if any."""
    if not session.has_several_sites:
        return session.select_named_site(options.on)
    project = get_project_options()
    # The files are read again for the chosen site, and that reports their problems.
    files = ComposeFiles.find(
        source.files, source.profiles, source.env_files, lambda text: None, project.directory
    )
    kind = WorkKind.ARRAY if is_array else WorkKind.SCHEDULE if is_schedule else WorkKind.DEPLOYMENT
    return choose_site_for_files(session, files, options, kind, prefix=project.prefix).on


def load_ensemble_text(
    session: Session, source: SourceOptions, uploads: Uploads | None = None, *, strict: bool
) -> tuple[str, list[Doubt]]:
    """Return the ensemble and its warnings, after printing them. Raises Refusal if the files are invalid.

    `uploads` gets what must be uploaded before the ensemble is deployed.
    """
    return finish_ensemble_text(session, *read_source(session, source, uploads), uploads, strict=strict)


def read_source(
    session: Session, source: SourceOptions, uploads: Uploads | None
) -> tuple[str, Translation | bytes | None]:
    """Return the first file with the translation of compose files, or with the content of an ensemble."""
    if (compose_files := source.find_files(session)) is None:
        raise click.UsageError("name the file with -f; this folder has no compose file")
    project = get_project_options()
    file, loaded = read_project_files(
        session, compose_files, uploads, services=(source.service, *project.staying), name=project.prefix
    )
    if isinstance(loaded, bytes) and (source.profiles or source.env_files):
        raise click.UsageError(f"--profile and --env-file are for compose files; {file} is none")
    return file, loaded


def find_project_outline(session: Session, source: SourceOptions | None = None) -> ProjectOutline | None:
    """Return the name and the services of the project that `deploy` takes from `source`; None if there is none."""
    source = source or SourceOptions(())
    if (files := source.find_files(session)) is None:
        return None
    outline = files.read_outline()
    if outline is not None and outline.name:
        return replace(outline, name=outline.name[:NAME_MAX])
    # The whole translation says what is wrong, or names a project whose own name has no Latin letter.
    ensemble = parse_ensemble(load_ensemble_text(session, source, strict=False)[0]).require_ensemble()
    return ProjectOutline(derive_deployment_name(ensemble), tuple(ensemble.allocations))


def print_volume_status(session: Session, volumes: Iterable[answers.NamedVolume]) -> None:
    """Print to stderr which volumes are new and which exist already."""
    for volume in volumes:
        similar = f"; {volume['similar']} exists already: did you mean that one?" if volume["similar"] else ""
        plain = f"volume {volume['name']} {'exists already' if volume['exists'] else 'is new'}{similar}"
        session.output.log(volume.get("note") or plain)
