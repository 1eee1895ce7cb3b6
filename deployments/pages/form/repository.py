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
from deployments.spec.formats.repository import Repository, is_address
from deployments.spec.translate import translate
from deployments.storage.files.services import store_of
from node.machine.services.ports import compute_lowest_public_port
from node.pages.requests import invoke_as_user

FETCH: Final = "/dms/node/deployment/files/git"


class Checkout:
    """The files of a repository as the translator reads those beside a compose file. It implements `Beside`."""

    def __init__(self, request: HttpRequest, repository: Repository) -> None:
        self._request, self._repository = request, repository
        self._store, self._digest = store_of(get_caller_identity(request)), self._fetched(".")
        entries = self._store.entries(self._digest)
        self._entries = {posixpath.normpath(one.path.decode(errors="replace")): one for one in entries}

    def _fetched(self, name: str, **more: str) -> str:
        folder = posixpath.normpath(posixpath.join(self._repository.folder, name))
        below = replace(self._repository, folder="" if folder == "." else folder)
        address = name if is_address(name) else below.address
        return str(invoke_as_user(self._request, FETCH, {"Address": address, **more})["Bundle"])

    def content(self, name: str) -> bytes | None:
        """Return the content of a file; None if there is none, or it is larger than an ensemble."""
        if self.kind(name) != FILE:
            return None
        return self._store.file(self._digest, posixpath.normpath(name), NUMBERS.ensemble_max_bytes)

    def text(self, name: str) -> str | None:
        """Return the same as text."""
        try:
            return None if (content := self.content(name)) is None else content.decode()
        except UnicodeDecodeError:
            return None

    def kind(self, name: str) -> str:
        """Return `file` or `folder`, and an empty text for anything else."""
        if is_address(name) or posixpath.normpath(name) == ".":
            return FOLDER
        entry = self._entries.get(posixpath.normpath(name))
        return entry.type if entry and entry.type in (FILE, FOLDER) else ""

    def mode(self, name: str) -> int:
        """Return the mode of an existing file."""
        return self._entries[posixpath.normpath(name)].mode

    def modified(self, name: str) -> str:
        """Return no time: Git keeps none."""
        return ""

    def real(self, name: str) -> str:
        """Return an absolute path that is the same for all names of one file or folder."""
        return posixpath.normpath(posixpath.join("/repository", name))

    def packed(self, name: str) -> str:
        """Return the digest of a folder. A single file travels only as text."""
        return self._fetched(name) if self.kind(name) == FOLDER else ""

    def context(self, name: str, dockerfile: str) -> str:
        """Return that of a folder from which an image is built."""
        return self._fetched(name, Dockerfile=dockerfile)


def text_of_repository(request: HttpRequest, address: str) -> str:
    """Fetch a repository for the person, and return its ensemble. Raise Refusal."""
    repository = Repository.parse(address)
    name = repository.url.rpartition("/")[2].removesuffix(".git")
    files = Checkout(request, repository)
    source = next(filter(None, map(files.content, NAMES)), None)
    if source is None and not files.kind("Dockerfile"):
        hint = "name the folder that has one: ADDRESS#BRANCH:FOLDER"
        raise Refusal(
            "no_compose_file", f"{name} has no compose file and no Dockerfile", status=422, hint=hint
        )
    done = translate(
        source or json.dumps({"services": {"app": {"build": ".", "restart": "unless-stopped"}}}),
        project=name,
        files=files.text,
        contents=files.content,
        beside=files,
        numbers=replace(NUMBERS, port_own_from=compute_lowest_public_port()),
    )
    if done.text is None:
        fault = done.errors[0]
        detail = f"the compose file of {name} cannot be used: line {fault.line}: {fault.message}"
        raise Refusal("invalid_ensemble", detail, status=422, hint=fault.hint)
    return done.text
