"""The templates that a site takes from Git repositories, each in a folder below the site's own templates."""

from __future__ import annotations

import json
import os
import posixpath
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.spec.formats.entries import FILE
from deployments.spec.formats.repository import Repository
from deployments.spec.template.catalogue import ENDINGS, NAME, SIZE_MAX, catalogue_write, index_of
from deployments.spec.template.library import FORM, SOURCE, read_template
from deployments.storage.files.services import fetch, shared_store
from deployments.storage.secret.services import with_git_login
from node.selectors import host_node

FILES_MAX: Final = 2_000
# Pages read all forms of the site for each request.
FORMS_MAX: Final = 200
# Here Coolify has its catalogue. The logos lie outside of this folder.
CATALOGUE: Final = "templates/compose"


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
    if not NAME.fullmatch(name):
        raise Refusal("invalid_address", f"{name[:80]!r} is no name for a folder", hint=Repository.HINT)
    if (own / name).exists() and not (own / name / SOURCE).exists():
        raise Refusal("name_taken", f"the site has a folder {name} with templates of its own", status=409)
    _refuse_namesake(own, name, repository)
    in_catalogue = repository.folder == CATALOGUE
    repository = replace(repository, folder="") if in_catalogue else repository
    # A form's ensemble may name secrets and replace our templates, so a catalogue cannot get one by a new commit.
    was_catalogue = (own / name).exists() and not any((own / name).glob(f"*{FORM}"))
    found = fetch(host_node().identity, with_git_login(by, repository) if by else repository)
    own.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=own, prefix=".new-") as made:
        folder = Path(made) / name
        folder.mkdir()
        _write(
            folder, found.bundle.digest, found.commit, in_catalogue=in_catalogue, with_forms=not was_catalogue
        )
        (folder / SOURCE).write_text(json.dumps({"address": address.strip(), "commit": found.commit}))
        source = Source(name, address.strip(), found.commit, *_checked(folder))
        if not source.templates:
            reasons = tuple(Reason("template", text) for text in source.wrong)
            hint = f"a template is a compose file, or NAME.yaml with NAME{FORM}; name their folder behind #BRANCH:"
            raise Refusal("no_templates", f"{address[:200]} has no templates", hint=hint, reasons=reasons)
        if (own / name).exists():
            (own / name).rename(Path(made) / "before")
        folder.rename(own / name)
    return source


def _refuse_namesake(own: Path, name: str, repository: Repository) -> None:
    """Refuse another repository under the name of a catalogue: its templates would get the same generated secrets."""
    if not index_of(own / name).cards:
        return
    known = Repository.parse(next(source.address for source in sources(own) if source.name == name)).url
    if known.removesuffix(".git").rstrip("/") != repository.url.removesuffix(".git").rstrip("/"):
        hint = f"to trust the new one with the passwords of its apps: {DMS} site template remove {name}"
        raise Refusal("name_taken", f"the site has the catalogue {name} from {known}", status=409, hint=hint)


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


def _write(folder: Path, digest: str, commit: str, *, in_catalogue: bool, with_forms: bool) -> None:
    """Write the templates at the top of a repository. Without forms there, those in `CATALOGUE` come first."""
    store = shared_store()
    files = {
        entry.path.decode(): entry
        for entry in store.entries(digest)
        if entry.type == FILE and entry.path.isascii()
    }

    def read(path: str) -> bytes | None:
        entry = files.get(path)
        return b"".join(store.content(entry)) if entry and entry.size <= SIZE_MAX else None

    def inside(place: str, *endings: str) -> list[str]:
        return [path for path in files if posixpath.dirname(path) == place and path.endswith(endings)]

    place = (
        CATALOGUE
        if in_catalogue or (inside(CATALOGUE, *ENDINGS) and not (with_forms and inside("", FORM)))
        else ""
    )
    texts, forms = inside(place, *ENDINGS), inside(place, FORM) if with_forms else []
    for paths, most, what in ((texts, FILES_MAX, "files"), (forms, FORMS_MAX, "forms")):
        if len(paths) > most:
            raise Refusal(
                "too_many_templates", f"the repository has {len(paths)} {what}; at most {most} are read"
            )
    paired = {f"{form.removesuffix(FORM)}.yaml" for form in forms} & files.keys()
    for path in (*forms, *paired):
        file, content = folder / posixpath.basename(path), read(path)
        file.write_bytes(content or b"")
        if content is None:
            # An empty file of too large a size: the list of what is wrong then names the template and the limit.
            os.truncate(file, SIZE_MAX + 1)
    catalogue_write(
        folder, commit, [path for path in texts if path not in paired], read, coolify=place == CATALOGUE
    )


def _checked(folder: Path) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the names of the templates in a folder, and what is wrong with the others."""
    names, wrong = [], []
    for form in sorted(folder.glob(f"*{FORM}")):
        try:
            names.append(read_template(form).name)
        except Refusal as refusal:
            wrong.append(refusal.detail)
    index = index_of(folder)
    return (*names, *(card.name for card in index.cards)), (*wrong, *index.wrong)
