"""Makes the text of a deployment from a Git repository: from its compose file, or else from its Dockerfile."""

import json
import posixpath
from dataclasses import replace
from typing import Final

from django.http import HttpRequest

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.compose.file_names import NAMES
from deployments.formats.entries import FOLDER
from deployments.formats.repository import Repository, is_repository_address
from deployments.submission.compose_file import translate_in_folder
from deployments.uploads.project_folder import UploadedFolder
from deployments.uploads.services import get_upload_store
from node.pages.requests import invoke_as_user

FETCH: Final = "/dms/node/deployment/files/git"


class Checkout(UploadedFolder):
    """The files of a repository. Each folder is fetched by itself, so that its bundle names its origin."""

    def __init__(self, request: HttpRequest, repository: Repository) -> None:
        self._request, self._repository = request, repository
        super().__init__(get_upload_store(get_caller_identity(request)), self._fetch_bundle("."))

    def _fetch_bundle(self, name: str, **more: str) -> str:
        folder = posixpath.normpath(posixpath.join(self._repository.folder, name))
        below = replace(self._repository, folder="" if folder == "." else folder)
        address = name if is_repository_address(name) else below.address
        return str(invoke_as_user(self._request, FETCH, {"Address": address, **more})["Bundle"])

    def _resolve_name(self, name: str) -> str:
        return name if is_repository_address(name) else self._follow_links(name)

    def detect_kind(self, name: str) -> str:
        """Return `file` or `folder`, and an empty text for anything else."""
        return FOLDER if is_repository_address(name) else super().detect_kind(name)

    def pack_path(self, name: str) -> str:
        """Return the digest of a folder. A single file travels only as text."""
        return self._fetch_bundle(self._resolve_name(name)) if self.detect_kind(name) == FOLDER else ""

    def pack_build_context(self, name: str, dockerfile: str, *, inline: str = "") -> str:
        """Return that of a folder from which an image is built."""
        return self._fetch_bundle(self._resolve_name(name), Dockerfile=dockerfile)


def translate_repository(request: HttpRequest, address: str) -> str:
    """Fetch a repository for the person, and return its ensemble. Raise Refusal."""
    repository = Repository.parse(address)
    name = repository.url.rpartition("/")[2].removesuffix(".git")
    files = Checkout(request, repository)
    source = next(filter(None, map(files.read_bytes, NAMES)), None)
    if source is None and not files.detect_kind("Dockerfile"):
        hint = "name the folder that has one: ADDRESS#BRANCH:FOLDER"
        raise Refusal(
            "no_compose_file", f"{name} has no compose file and no Dockerfile", status=422, hint=hint
        )
    default_source = json.dumps({"services": {"app": {"build": ".", "restart": "unless-stopped"}}})
    translation = translate_in_folder(source or default_source, name, files)
    if translation.text is None:
        error = translation.errors[0]
        detail = f"the compose file of {name} cannot be used: line {error.line}: {error.message}"
        raise Refusal("invalid_ensemble", detail, status=422, hint=error.hint)
    return translation.text
