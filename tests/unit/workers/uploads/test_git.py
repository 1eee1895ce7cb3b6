"""The files of a Git repository become a bundle: from a real server on the loopback interface."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import Bundle
from deployments.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.formats.repository import Repository, is_repository_address
from tests.support.folders import write_files
from tests.support.git_server import run_git, serve_repositories
from workers.uploads.git import fetch_git_commit
from workers.uploads.store import BundleStore
from workers.uploads.web import ALLOWED_VARIABLE

pytestmark = pytest.mark.ci

LARGE = b"0123456789abcdef" * (BUNDLE_CHUNK_BYTES // 16) + b"end"


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A repository with two commits, a branch and a tag."""
    top = tmp_path_factory.mktemp("git")
    folder = top / "train"
    folder.mkdir()
    run_git(folder, "init", "-q", "-b", "main")
    (folder / "old.txt").write_text("old")
    run_git(folder, "add", ".")
    run_git(folder, "commit", "-qm", "Begin")
    run_git(folder, "tag", "-a", "v1", "-m", "The first")
    run_git(folder, "rm", "-q", "old.txt")
    (folder / "src").mkdir()
    (folder / "src" / "run.sh").write_text("echo hello")
    (folder / "src" / "run.sh").chmod(0o755)
    (folder / "src" / "ä b.txt").write_text("")
    (folder / "src.txt").write_bytes(LARGE)
    (folder / "inside").symlink_to("src/run.sh")
    (folder / "outside").symlink_to("/etc/passwd")
    (folder / "src" / "rules").write_text("*.txt\n")
    (folder / "src" / ".dockerignore").symlink_to("rules")
    run_git(folder, "add", ".")
    run_git(folder, "update-index", "--add", "--cacheinfo", f"160000,{'1' * 40},module")
    run_git(folder, "commit", "-qm", "Go on")
    with serve_repositories(top) as url:
        yield f"{url}/train/.git"


@pytest.fixture(autouse=True)
def allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(ALLOWED_VARIABLE, "127.0.0.1")


def names(store: BundleStore, digest: str) -> dict[str, int]:
    return {entry.path.decode(): entry.mode for entry in store.read_entries(digest)}


def test_git_commit_is_stored_as_a_bundle(address: str, tmp_path: Path) -> None:
    store = BundleStore(tmp_path)
    found = fetch_git_commit(store, Repository.parse(address))
    digest = found.bundle.digest
    assert store.has_bundle(digest)
    assert names(store, digest) == {
        ".": 0o755,
        "inside": 0,
        "src": 0o755,
        "src/.dockerignore": 0,
        "src/rules": 0o644,
        "src/run.sh": 0o755,
        "src/ä b.txt": 0o644,
        "src.txt": 0o644,
    }
    assert store.file(digest, "src.txt", 1 << 30) == LARGE
    assert found.left_out == (
        "module is a repository of its own",
        "the link 'outside' leads out of the folder, to '/etc/passwd'",
    )
    assert fetch_git_commit(store, Repository.parse(address)).bundle.digest == digest
    pinned = fetch_git_commit(store, Repository.parse(f"{address}#{found.commit}")).bundle
    assert (pinned.list, pinned.origin) == (found.bundle.list, Repository(address, found.commit))


def test_url_fragment_selects_a_tag_or_folder(address: str, tmp_path: Path) -> None:
    store = BundleStore(tmp_path)
    assert set(names(store, fetch_git_commit(store, Repository.parse(f"{address}#v1")).bundle.digest)) == {
        ".",
        "old.txt",
    }
    found = fetch_git_commit(store, Repository.parse(f"{address}#main:src/"))
    assert set(names(store, found.bundle.digest)) == {".", ".dockerignore", "rules", "run.sh", "ä b.txt"}


def test_upload_of_a_repository_leaves_out_credentials_and_ignored_files(tmp_path: Path) -> None:
    store, folder = BundleStore(tmp_path / "store"), tmp_path / "git" / "lab"
    write_files(folder, {".env": "", "a.key": "PRIVATE KEY-----", ".dmsignore": "notes", "notes": ""})
    write_files(folder, {".gitignore": "*.csv", "labels.csv": ""})
    run_git(folder, "init", "-q")
    run_git(folder, "add", "-f", ".")
    run_git(folder, "commit", "-qm", "Begin")
    with serve_repositories(folder.parent) as url:
        repository = replace(Repository.parse(f"{url}/lab/.git"), include=("./.env",))
        fetched = fetch_git_commit(store, repository)
    assert set(names(store, fetched.bundle.digest)) == {".", ".env", ".dmsignore", ".gitignore", "labels.csv"}
    assert fetched.left_out == ("a.key is a credential",)
    # A hook fetches the next commit in the same way.
    assert Bundle.parse(store.read(fetched.bundle.digest)).origin == repository


def test_build_repository_omits_ignored_files(address: str, tmp_path: Path) -> None:
    store = BundleStore(tmp_path)
    found = fetch_git_commit(store, replace(Repository.parse(f"{address}#main:src"), dockerfile="Dockerfile"))
    assert set(names(store, found.bundle.digest)) == {".", ".dockerignore", "rules", "run.sh"}


def test_build_repository_keeps_an_external_symlink(address: str, tmp_path: Path) -> None:
    store = BundleStore(tmp_path)
    found = fetch_git_commit(store, replace(Repository.parse(address), dockerfile="Dockerfile"))
    assert next(store.read_entries(found.bundle.digest)).links == ((b"outside", b"/etc/passwd"),)
    assert found.left_out == ("module is a repository of its own",)


@pytest.mark.parametrize(
    ("more", "why"),
    [
        ("#other", "it has no branch or tag 'other'"),
        ("#main:docs", "it has no folder 'docs'"),
        ("x", "there is no public repository"),
    ],
)
def test_missing_repository_ref_or_folder_is_named_in_the_error(
    address: str, tmp_path: Path, more: str, why: str
) -> None:
    with pytest.raises(Refusal, match=why):
        fetch_git_commit(BundleStore(tmp_path), Repository.parse(address + more))


def test_private_address_is_refused_without_the_owner_allowance(
    address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(ALLOWED_VARIABLE)
    with pytest.raises(Refusal, match="which is not public"):
        fetch_git_commit(BundleStore(tmp_path), Repository.parse(address))


@pytest.mark.parametrize(
    "text",
    ["git@example.org:lab/train.git", "ssh://example.org/x", "file:///etc", "https://ada:secret@example.org/x",
     "https://example.org/x#main:../..", "https://", "https://example.org/x?a=b", "https://example.org/\nx"],
)  # fmt: skip
def test_unsupported_urls_are_refused_without_a_connection(text: str) -> None:
    with pytest.raises(Refusal) as refused:
        Repository.parse(text)
    assert "secret" not in refused.value.detail


def test_repository_url_is_distinguished_from_a_local_folder() -> None:
    assert Repository.parse("github.com/lab/train#v1:src") == Repository(
        "https://github.com/lab/train", "v1", "src"
    )
    assert is_repository_address("https://example.org/x.git")
    assert not is_repository_address("./github")
