"""Makes the text of a deployment from a Git repository: from its compose file, or else from its Dockerfile."""

from __future__ import annotations

import json
import posixpath
from dataclasses import replace
from typing import Final

from django.http import HttpRequest

from capabilities.caller import get_caller_identity
from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.compose_names import NAMES
from deployments.spec.formats.entries import FILE, FOLDER
from deployments.spec.formats.repository import Repository, is_repository_address
from deployments.spec.translate import translate_compose
from deployments.storage.files.services import get_upload_store
from node.machine.services.ports import compute_lowest_public_port
from node.pages.requests import invoke_as_user

FETCH: Final = "/dms/node/deployment/files/git"


class Checkout:
    """The files of a repository as the translator reads those beside a compose file. It implements `Beside`."""

    def __init__(self, request: HttpRequest, repository: Repository) -> None:
        self._request, self._repository = request, repository
        self._store, self._digest = get_upload_store(get_caller_identity(request)), self._fetch_bundle(".")
        entries = self._store.read_entries(self._digest)
        self._entries = {posixpath.normpath(entry.path.decode(errors="replace")): entry for entry in entries}

    def _fetch_bundle(self, name: str, **more: str) -> str:
        folder = posixpath.normpath(posixpath.join(self._repository.folder, name))
        below = replace(self._repository, folder="" if folder == "." else folder)
        address = name if is_repository_address(name) else below.address
        return str(invoke_as_user(self._request, FETCH, {"Address": address, **more})["Bundle"])

    def content(self, name: str) -> bytes | None:
        """Return the content of a file; None if there is none, or it is larger than an ensemble."""
        if self.detect_kind(name) != FILE:
            return None
        return self._store.file(self._digest, posixpath.normpath(name), NUMBERS.ensemble_max_bytes)

    def read_text(self, name: str) -> str | None:
        """Return the same as text."""
        try:
            return None if (content := self.content(name)) is None else content.decode()
        except UnicodeDecodeError:
            return None

    def detect_kind(self, name: str) -> str:
        """Return `file` or `folder`, and an empty text for anything else."""
        if is_repository_address(name) or posixpath.normpath(name) == ".":
            return FOLDER
        entry = self._entries.get(posixpath.normpath(name))
        return entry.type if entry and entry.type in (FILE, FOLDER) else ""

    def read_mode(self, name: str) -> int:
        """Return the mode of an existing file."""
        return self._entries[posixpath.normpath(name)].mode

    def read_mtime(self, name: str) -> str:
        """Return no time: Git keeps none."""
        return ""

    def resolve_path(self, name: str) -> str:
        """Return an absolute path that is the same for all names of one file or folder."""
        return posixpath.normpath(posixpath.join("/repository", name))

    def pack_path(self, name: str) -> str:
        """Return the digest of a folder. A single file travels only as text."""
        return self._fetch_bundle(name) if self.detect_kind(name) == FOLDER else ""

    def pack_build_context(self, name: str, dockerfile: str) -> str:
        """Return that of a folder from which an image is built."""
        return self._fetch_bundle(name, Dockerfile=dockerfile)


def translate_repository(request: HttpRequest, address: str) -> str:
    """Fetch a repository for the person, and return its ensemble. Raise Refusal."""
    repository = Repository.parse(address)
    name = repository.url.rpartition("/")[2].removesuffix(".git")
    files = Checkout(request, repository)
    source = next(filter(None, map(files.content, NAMES)), None)
    if source is None and not files.detect_kind("Dockerfile"):
        hint = "name the folder that has one: ADDRESS#BRANCH:FOLDER"
        raise Refusal(
            "no_compose_file", f"{name} has no compose file and no Dockerfile", status=422, hint=hint
        )
    translation = translate_compose(
        source or json.dumps({"services": {"app": {"build": ".", "restart": "unless-stopped"}}}),
        project=name,
        files=files.read_text,
        contents=files.content,
        beside=files,
        numbers=replace(NUMBERS, port_own_from=compute_lowest_public_port()),
    )
    if translation.text is None:
        error = translation.errors[0]
        detail = f"the compose file of {name} cannot be used: line {error.line}: {error.message}"
        raise Refusal("invalid_ensemble", detail, status=422, hint=error.hint)
    return translation.text
