"""Translates the compose files that pages and programs submit. They never see the server's files or environment."""

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Protocol

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.compose.file_names import DOTENV
from deployments.compose.notes import Translation
from deployments.compose.project.variables import VARIABLE, ProjectName, load_variables_quietly
from deployments.compose.translation import find_compose_service_names, translate_compose
from deployments.ensemble.parse import build_problems_refusal
from deployments.formats.attached_compose_file import attach_compose_file
from deployments.models import Deployment
from deployments.rules.names import NAME_MAX
from deployments.submission.submitted_file import SubmittedFile, parse_submitted_file
from deployments.uploads.project_folder import UploadedFolder
from deployments.uploads.services import get_upload_store
from deployments.versions.selectors import load_version_ensemble
from node.machines.services.ports import compute_lowest_public_port


class FileRequest(Protocol):
    """A request with an ensemble or a compose file, the project folder of the latter, and a machine."""

    upload: str | None
    on: str

    @property
    def ensemble(self) -> str | Mapping[str, object] | None: ...


def build_site_numbers() -> Numbers:
    """Return the numbers for a translation, with the ports that this site offers."""
    return replace(NUMBERS, port_own_from=compute_lowest_public_port())


def translate_if_compose(
    source: str, project: str = "", folder: UploadedFolder | None = None
) -> Translation | None:
    """Translate the text if it is a compose file; None for other text.

    No folder name is known, so by default the services name the project. Without a project, the volume `data` of
    one application would also be that of another.
    """
    services = find_compose_service_names(source)
    if services is None:
        return None
    project = project or "-".join(services)[:NAME_MAX]
    if folder is None:
        return translate_compose(source, project=project, numbers=build_site_numbers())
    return translate_in_folder(source, project, folder)


def translate_in_folder(source: str | bytes, project: str, folder: UploadedFolder) -> Translation:
    """Translate a compose file with the files of a folder, whose `.env` has the variables and the profiles."""
    variables = load_variables_quietly([(DOTENV, folder.read_bytes(DOTENV) or b"")], {})
    return translate_compose(
        source,
        project=project,
        files=folder.read_text,
        contents=folder.read_bytes,
        beside=folder,
        profiles=frozenset(variables.get("COMPOSE_PROFILES", "").replace(",", " ").split()),
        numbers=build_site_numbers(),
    )


def derive_project_name(deployment: Deployment) -> str:
    """Return the project name with which the next version of a deployment keeps its volumes."""
    stored: str = deployment.metadata.get("name", "")
    return deployment.name if stored in ("", ProjectName(deployment.name).normalized) else stored


def translate_next_version(source: str, deployment: Deployment) -> Translation | None:
    """Translate the text for a deployment that exists, if it is a compose file.

    The name that its volumes have overrides the `name` of the file, as it did if `-p` gave it.
    """
    project = derive_project_name(deployment)
    specs = load_version_ensemble(deployment.version_id).allocations.values()
    has_volumes = any(mount.src.startswith(f"{project}_") for spec in specs for mount in spec.volumes)
    if not has_volumes or find_compose_service_names(source) is None:
        return translate_if_compose(source, project)
    return translate_compose(source, environ={VARIABLE: project}, numbers=build_site_numbers())


def parse_ensemble_or_compose(
    caller: Identity, request: FileRequest, project: str, *, strict: bool = False
) -> SubmittedFile:
    """Do what `parse_submitted_file` does, also for a compose file. Its differences from Compose become warnings."""
    source, upload = request.ensemble, request.upload
    assert source is not None
    ensemble_refusal = None
    if not upload:
        # Most requests have a valid ensemble, which should not be read twice.
        try:
            return parse_submitted_file(source, strict=strict, on=request.on)
        except Refusal as refusal:
            ensemble_refusal = refusal
    text = source if isinstance(source, str) else json.dumps(source, ensure_ascii=False, indent=2)
    translation = translate_if_compose(text, project, _open_upload(caller, upload) if upload else None)
    if translation is None:
        if ensemble_refusal:
            raise ensemble_refusal
        parse_submitted_file(source)  # a syntax error is the likelier cause
        hint = "an ensemble names it in the execution: `files: [{path: /work, bundle: DIGEST}]`"
        raise Refusal(
            "invalid_request", "Upload: only a compose file has a project folder", status=422, hint=hint
        )
    if translation.text is None:
        raise build_problems_refusal(
            "invalid_ensemble", "the compose file is invalid", translation.errors, "see `errors`", lines=True
        )
    submitted = parse_submitted_file(attach_compose_file(translation.text, text), on=request.on)
    differences = (problem for problem in translation.not_carried if not problem.inactive_profile)
    parsed = replace(submitted.parsed, warnings=(*differences, *submitted.parsed.warnings))
    if strict:
        parsed.require_no_warnings()
    return replace(submitted, parsed=parsed)


def _open_upload(caller: Identity, digest: str) -> UploadedFolder:
    store = get_upload_store(caller)
    if not store.has_bundle(digest):
        hint = "send the folder as a tar archive to /api/v1/uploads/, and give the `id` of the answer"
        raise Refusal("files_missing", f"Upload: you have no upload {digest[:16]}", status=409, hint=hint)
    return UploadedFolder(store, digest)
