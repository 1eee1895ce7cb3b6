"""The templates that a site takes from Git repositories, each in a folder below the site's own templates."""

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
from deployments.app_templates.catalogue import ENDINGS, NAME, SIZE_MAX, load_catalogue_index, write_catalogue
from deployments.app_templates.library import FORM_SUFFIX, SOURCE_FILE, read_template
from deployments.formats.entries import FILE
from deployments.formats.repository import Repository
from deployments.secrets.services import add_git_login
from deployments.uploads.services import fetch_git_repository, get_shared_upload_store
from node.selectors import host_node

FILES_MAX: Final = 2_000
# Pages read all forms of the site for each request.
FORMS_MAX: Final = 200
# Here Coolify has its catalogue. The logos lie outside of this folder.
CATALOGUE: Final = "templates/compose"


@dataclass(frozen=True, slots=True)
class TemplateRepository:
    """A repository with templates. `wrong` says why some of them are left out."""

    name: str
    address: str
    commit: str
    templates: tuple[str, ...] = ()
    wrong: tuple[str, ...] = ()


def iter_template_sources(site_folder: Path) -> Iterator[TemplateRepository]:
    """Yield the repositories whose templates the site has."""
    for file in sorted(site_folder.glob(f"*/{SOURCE_FILE}")):
        metadata = json.loads(file.read_text(encoding="utf-8"))
        yield TemplateRepository(
            file.parent.name, metadata["address"], metadata["commit"], *_check_templates(file.parent)
        )


def add_template_source(site_folder: Path, address: str, by: Identity | None = None) -> TemplateRepository:
    """Take the templates of a repository, or its newest ones if the site has it already, with the login of `by`."""
    repository = Repository.parse(address)
    name = repository.url.removesuffix("/.git").rpartition("/")[2].removesuffix(".git")
    if not NAME.fullmatch(name):
        raise Refusal("invalid_address", f"{name[:80]!r} is no name for a folder", hint=Repository.HINT)
    if (site_folder / name).exists() and not (site_folder / name / SOURCE_FILE).exists():
        raise Refusal("name_taken", f"the site has a folder {name} with templates of its own", status=409)
    _refuse_namesake(site_folder, name, repository)
    in_catalogue = repository.folder == CATALOGUE
    repository = replace(repository, folder="") if in_catalogue else repository
    # A form's ensemble may name secrets and replace our templates, so a catalogue cannot get one by a new commit.
    was_catalogue = (site_folder / name).exists() and not any((site_folder / name).glob(f"*{FORM_SUFFIX}"))
    fetched = fetch_git_repository(host_node().identity, add_git_login(by, repository) if by else repository)
    site_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=site_folder, prefix=".new-") as temporary:
        folder = Path(temporary) / name
        folder.mkdir()
        _write_templates(
            folder,
            fetched.bundle.digest,
            fetched.commit,
            in_catalogue=in_catalogue,
            with_forms=not was_catalogue,
        )
        (folder / SOURCE_FILE).write_text(json.dumps({"address": address.strip(), "commit": fetched.commit}))
        source = TemplateRepository(name, address.strip(), fetched.commit, *_check_templates(folder))
        if not source.templates:
            reasons = tuple(Reason("template", text) for text in source.wrong)
            hint = (
                f"a template is a compose file, or NAME.yaml with NAME{FORM_SUFFIX}; "
                "name their folder behind #BRANCH:"
            )
            raise Refusal("no_templates", f"{address[:200]} has no templates", hint=hint, reasons=reasons)
        if (site_folder / name).exists():
            (site_folder / name).rename(Path(temporary) / "before")
        folder.rename(site_folder / name)
    return source


def _refuse_namesake(site_folder: Path, name: str, repository: Repository) -> None:
    """Refuse another repository under the name of a catalogue: its templates would get the same generated secrets."""
    if not load_catalogue_index(site_folder / name).cards:
        return
    existing_url = Repository.parse(
        next(source.address for source in iter_template_sources(site_folder) if source.name == name)
    ).url
    if existing_url.removesuffix(".git").rstrip("/") != repository.url.removesuffix(".git").rstrip("/"):
        hint = f"to trust the new one with the passwords of its apps: {DMS} site template remove {name}"
        raise Refusal(
            "name_taken", f"the site has the catalogue {name} from {existing_url}", status=409, hint=hint
        )


def remove_template_source(site_folder: Path, name: str) -> TemplateRepository:
    """Remove the templates of a repository. Deployments that were made with them stay."""
    source = next(
        (candidate for candidate in iter_template_sources(site_folder) if candidate.name == name), None
    )
    if source is None:
        raise not_found("repository with templates", name)
    shutil.rmtree(site_folder / source.name)
    return source


def serialize_template_source(source: TemplateRepository) -> dict[str, object]:
    """Return a source as JSON."""
    return {key: list(value) if isinstance(value, tuple) else value for key, value in asdict(source).items()}


def _write_templates(folder: Path, digest: str, commit: str, *, in_catalogue: bool, with_forms: bool) -> None:
    """Write the templates at the top of a repository. Without forms there, those in `CATALOGUE` come first."""
    store = get_shared_upload_store()
    files = {
        entry.path.decode(): entry
        for entry in store.read_entries(digest)
        if entry.type == FILE and entry.path.isascii()
    }

    def read(path: str) -> bytes | None:
        entry = files.get(path)
        return b"".join(store.content(entry)) if entry and entry.size <= SIZE_MAX else None

    def list_files(place: str, *endings: str) -> list[str]:
        return [path for path in files if posixpath.dirname(path) == place and path.endswith(endings)]

    place = (
        CATALOGUE
        if in_catalogue
        or (list_files(CATALOGUE, *ENDINGS) and not (with_forms and list_files("", FORM_SUFFIX)))
        else ""
    )
    texts, forms = list_files(place, *ENDINGS), list_files(place, FORM_SUFFIX) if with_forms else []
    for paths, limit, what in ((texts, FILES_MAX, "files"), (forms, FORMS_MAX, "forms")):
        if len(paths) > limit:
            raise Refusal(
                "too_many_templates", f"the repository has {len(paths)} {what}; at most {limit} are read"
            )
    paired = {f"{form.removesuffix(FORM_SUFFIX)}.yaml" for form in forms} & files.keys()
    for path in (*forms, *paired):
        file, content = folder / posixpath.basename(path), read(path)
        file.write_bytes(content or b"")
        if content is None:
            # An empty file of too large a size: the list of what is wrong then names the template and the limit.
            os.truncate(file, SIZE_MAX + 1)
    write_catalogue(
        folder, commit, [path for path in texts if path not in paired], read, coolify=place == CATALOGUE
    )


def _check_templates(folder: Path) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the names of the templates in a folder, and what is wrong with the others."""
    names, problems = [], []
    for form in sorted(folder.glob(f"*{FORM_SUFFIX}")):
        try:
            names.append(read_template(form).name)
        except Refusal as refusal:
            problems.append(refusal.detail)
    index = load_catalogue_index(folder)
    return (*names, *(card.name for card in index.cards)), (*problems, *index.wrong)
