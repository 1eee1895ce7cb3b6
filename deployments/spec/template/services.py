"""The templates that a site takes from Git repositories, each in a folder below the site's own templates."""

from __future__ import annotations

import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.spec.formats.entries import FILE
from deployments.spec.formats.repository import Repository
from deployments.spec.template.library import FORM, SIZE_MAX, read_template
from deployments.storage.files.services import fetch, shared_store
from deployments.storage.secret.services import with_git_login
from node.selectors import host_node

SOURCE: Final = ".source.json"
FILES_MAX: Final = 400
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


@dataclass(frozen=True, slots=True)
class Source:
    """A repository with templates. `wrong` says why some of them are left out."""

    name: str
    address: str
    commit: str
    templates: tuple[str, ...] = ()
    wrong: tuple[str, ...] = ()


def sources(own: Path) -> Iterator[Source]:
    """Yield the repositories whose templates the site has."""
    for file in sorted(own.glob(f"*/{SOURCE}")):
        found = json.loads(file.read_text(encoding="utf-8"))
        yield Source(file.parent.name, found["address"], found["commit"], *_checked(file.parent))


def source_add(own: Path, address: str, by: Identity | None = None) -> Source:
    """Take the templates of a repository, or its newest ones if the site has it already, with the login of `by`."""
    repository = Repository.parse(address)
    name = repository.url.removesuffix("/.git").rpartition("/")[2].removesuffix(".git")
    if not _NAME.fullmatch(name):
        raise Refusal("invalid_address", f"{name[:80]!r} is no name for a folder", hint=Repository.HINT)
    if (own / name).exists() and not (own / name / SOURCE).exists():
        raise Refusal("name_taken", f"the site has a folder {name} with templates of its own", status=409)
    found = fetch(host_node().identity, with_git_login(by, repository) if by else repository)
    own.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=own, prefix=".new-") as made:
        folder = Path(made) / name
        folder.mkdir()
        _write(folder, found.bundle.digest)
        (folder / SOURCE).write_text(json.dumps({"address": address.strip(), "commit": found.commit}))
        source = Source(name, address.strip(), found.commit, *_checked(folder))
        if not source.templates:
            reasons = tuple(Reason("template", text) for text in source.wrong)
            hint = f"a template has the files NAME.yaml and NAME{FORM}; name their folder behind #BRANCH:"
            raise Refusal("no_templates", f"{address[:200]} has no templates", hint=hint, reasons=reasons)
        if (own / name).exists():
            (own / name).rename(Path(made) / "before")
        folder.rename(own / name)
    return source


def source_remove(own: Path, name: str) -> Source:
    """Remove the templates of a repository. Deployments that were made with them stay."""
    found = next((one for one in sources(own) if one.name == name), None)
    if found is None:
        raise not_found("repository with templates", name)
    shutil.rmtree(own / found.name)
    return found


def document(source: Source) -> dict[str, object]:
    """Return a source as JSON."""
    return {key: list(value) if isinstance(value, tuple) else value for key, value in asdict(source).items()}


def _write(folder: Path, digest: str) -> None:
    """Write the files at the top of a repository that may belong to templates."""
    store = shared_store()
    names = [
        entry.path.decode()
        for entry in store.entries(digest)
        if entry.type == FILE
        and entry.path.isascii()
        and b"/" not in entry.path
        and entry.path.endswith((FORM.encode(), b".yaml"))
    ]
    if len(names) > FILES_MAX:
        raise Refusal(
            "too_many_templates", f"the repository has {len(names)} files; at most {FILES_MAX} are read"
        )
    for name in names:
        text = store.file(digest, name, SIZE_MAX)
        (folder / name).write_bytes(text or b"")
        if text is None:
            # An empty file of too large a size: the list of what is wrong then names the template and the limit.
            os.truncate(folder / name, SIZE_MAX + 1)


def _checked(folder: Path) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the names of the templates in a folder, and what is wrong with the others."""
    names, wrong = [], []
    for form in sorted(folder.glob(f"*{FORM}")):
        try:
            names.append(read_template(form).name)
        except Refusal as refusal:
            wrong.append(refusal.detail)
    return tuple(names), tuple(wrong)
