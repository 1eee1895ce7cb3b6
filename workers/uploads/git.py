"""Takes the files of a commit from a Git server, as a bundle that ensembles can use.

The site speaks to the server itself, because `git` would connect to any address that a name or a redirection leads to.
`git` then only reads what has arrived. Nothing is checked out, so no path, link or hook of the repository matters here.
"""

import base64
import os
import posixpath
import re
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Final

import httpcore

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import Bundle
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    LINK,
    ROOT,
    BundleEntry,
    InvalidBundleError,
    decode_file_name,
    is_target,
)
from deployments.formats.repository import Repository
from deployments.formats.selection.model import SelectionRequest
from deployments.formats.selection.select import select_files
from deployments.uploads.committed_folder import CommittedFolder
from deployments.uploads.services import load_build_ignore_rules
from node.machines.rules.quantities import format_byte_size
from workers.uploads.store import BundleStore
from workers.uploads.web import can_send_login, get_response_header, open_public_url
from workers.volumes.bundle_builder import store_folder_bundle

SERVICE: Final = "git-upload-pack"
COMMIT: Final = re.compile(r"[0-9a-f]{40}", re.ASCII)
# The answer is a list of lines, each after its length in four hex digits. 0000 ends a list.
HEAD, END, DATA, ERROR = 4, b"0000", 1, 3
HIDDEN: Final = (401, 403, 404)
MODES: Final = {"100644": 0o644, "100664": 0o644, "100755": 0o755}
# Settings of the machine and of its users do not count, and nothing is fetched later.
ISOLATED_ENV: Final = {
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_CONFIG_GLOBAL": os.devnull,
    "GIT_ALLOW_PROTOCOL": "",
    "GIT_TERMINAL_PROMPT": "0",
    "LC_ALL": "C",
}


@dataclass(frozen=True, slots=True)
class FetchedCommit:
    """The files of a commit; `left_out` names what cannot travel."""

    bundle: Bundle
    commit: str
    left_out: tuple[str, ...]


def fetch_git_commit(store: BundleStore, repository: Repository) -> FetchedCommit:
    """Store the files that `repository` names. Raise Refusal if the server does not give them."""
    try:
        commit, login = _resolve_commit_and_login(repository)
        with tempfile.TemporaryDirectory(prefix="dms-git-") as folder:
            git = _Git(Path(folder))
            with (Path(folder) / "pack").open("w+b") as pack:
                _download_pack(repository, commit, pack, login)
                pack.seek(0)
                git.run("index-pack", "--stdin", "--fix-thin", stdin=pack)
            return _store_commit(store, git, repository, commit)
    except (httpcore.NetworkError, httpcore.TimeoutException, httpcore.ProtocolError) as error:
        raise _build_refusal(repository, str(error) or type(error).__name__) from error


def _resolve_commit_and_login(repository: Repository) -> tuple[str, str]:
    """Return the commit, and the Authorization header that the server has needed for it.

    The first request has none, because servers refuse an expired token also for a public repository.
    """
    if commit := _resolve_commit(repository, ""):
        return commit, ""
    if not repository.login:
        raise _build_refusal(repository, "there is no public repository", repository.login_hint)
    pair = repository.login if b":" in repository.login else b"git:" + repository.login
    login = f"Basic {base64.b64encode(pair).decode()}"
    if commit := _resolve_commit(repository, login):
        return commit, login
    if not can_send_login(repository.url):
        raise _build_refusal(repository, "a login is not sent without encryption", "write https://")
    raise _build_refusal(repository, "the server shows no repository to the login", repository.login_hint)


def _resolve_commit(repository: Repository, login: str) -> str:
    """Ask the server for the commit that the branch or tag names; empty if it hides the repository, or has none."""
    with open_public_url(f"{repository.url}/info/refs?service={SERVICE}", {}, login=login) as response:
        if response.status in HIDDEN:
            return ""
        if (
            response.status != 200
            or get_response_header(response, "content-type") != f"application/x-{SERVICE}-advertisement"
        ):
            raise _build_refusal(repository, f"there is no repository (the server answers {response.status})")
        refs = {}
        for line in _parse_pkt_lines(response.iter_stream()):
            commit, _, name = line.partition(b"\0")[0].strip().partition(b" ")
            if name:
                refs[name.decode("utf-8", "replace")] = commit.decode("ascii", "replace")
    ref = repository.ref
    names = (f"refs/heads/{ref}", f"refs/tags/{ref}^{{}}", f"refs/tags/{ref}", ref) if ref else ("HEAD",)
    commit_id = next((refs[name] for name in names if name in refs), ref if COMMIT.fullmatch(ref) else "")
    if not COMMIT.fullmatch(commit_id):
        raise _build_refusal(repository, f"it has no branch or tag {ref!r}" if ref else "it is empty")
    return commit_id


def _download_pack(repository: Repository, commit: str, pack: IO[bytes], login: str) -> None:
    """Write the objects of one commit to `pack`, without those of earlier commits."""
    request_lines = [
        f"want {commit} side-band-64k ofs-delta no-progress agent=dmsweb\n",
        "deepen 1\n",
        "",
        "done\n",
    ]
    body = b"".join(f"{len(line) + HEAD:04x}{line}".encode() if line else END for line in request_lines)
    headers = {
        "Content-Type": f"application/x-{SERVICE}-request",
        "Accept": f"application/x-{SERVICE}-result",
    }
    size = 0
    with open_public_url(f"{repository.url}/{SERVICE}", headers, body, login=login) as response:
        if response.status != 200:
            raise _build_refusal(repository, f"the server answers {response.status}")
        for line in _parse_pkt_lines(response.iter_stream()):
            if line[0] == DATA:
                size += pack.write(line[1:])
                _require_size_within_limit(repository, size)
            elif line[0] == ERROR or line.startswith(b"ERR "):
                raise _build_refusal(repository, line[1:].decode("utf-8", "replace").strip())
    if not size:
        raise _build_refusal(repository, "the server sends no files")


def _parse_pkt_lines(blocks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the lines of an answer."""
    buffer = bytearray()
    for block in blocks:
        buffer += block
        at = 0
        while len(buffer) >= at + HEAD:
            try:
                length = int(buffer[at : at + HEAD], 16)
            except ValueError:
                raise httpcore.RemoteProtocolError("this is no answer of a Git server") from None
            if length <= HEAD:
                at += HEAD
                continue
            if len(buffer) < at + length:
                break
            yield bytes(buffer[at + HEAD : at + length])
            at += length
        del buffer[:at]
    if buffer:
        raise httpcore.RemoteProtocolError("the answer ends in the middle")


class _Git:
    """The `git` program on an empty repository in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.place = folder / "repository"
        self.run("init", "--quiet", "--bare", "--template=", str(self.place), inside=False)

    def build_command(self, *arguments: str, inside: bool = True) -> list[str]:
        """Return the command."""
        return ["git", *([f"--git-dir={self.place}"] if inside else []), *arguments]

    def run(self, *arguments: str, stdin: IO[bytes] | None = None, inside: bool = True) -> bytes:
        """Run a command and return its output."""
        try:
            process = subprocess.run(
                self.build_command(*arguments, inside=inside),
                stdin=stdin or subprocess.DEVNULL,
                capture_output=True,
                timeout=NUMBERS.files_lost_s,
                env=os.environ | ISOLATED_ENV,
                check=False,
            )
        except FileNotFoundError:
            raise Refusal(
                "git_missing",
                "this site has no git",
                status=503,
                hint="its administrator can install the package git",
            ) from None
        except subprocess.TimeoutExpired:
            raise Refusal("git_failed", "reading the repository takes too long", status=504) from None
        if process.returncode:
            stderr = process.stderr.decode("utf-8", "replace").strip()
            raise Refusal("git_failed", f"the repository cannot be read: {stderr[-300:]}", status=502)
        return process.stdout


def _store_commit(store: BundleStore, git: _Git, repository: Repository, commit: str) -> FetchedCommit:
    """Store the files of a commit, and the list of them."""
    tree = f"{commit}:{repository.folder}"
    try:
        listing = git.run("ls-tree", "-r", "-t", "-z", "-l", tree).split(b"\0")
    except Refusal:
        raise _build_refusal(repository, f"it has no folder {repository.folder!r}") from None
    rows = [(row.partition(b"\t")[2], row.partition(b"\t")[0].decode().split()) for row in listing if row]
    _require_size_within_limit(repository, sum(int(facts[3]) for _, facts in rows if facts[1] == "blob"))
    if len(rows) >= NUMBERS.files_max_count:
        raise _build_refusal(repository, f"it has more than {NUMBERS.files_max_count} files")
    entries, left_out = [BundleEntry(ROOT, FOLDER, 0o755)], []
    outward: list[BundleEntry] = []
    with subprocess.Popen(
        git.build_command("cat-file", "--batch"),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=os.environ | ISOLATED_ENV,
    ) as objects:
        for path, (mode, kind, name, _) in sorted(rows, key=lambda row: row[0].split(b"/")):
            if kind == "tree":
                entry = BundleEntry(path, FOLDER, 0o755)
            elif kind == "blob" and mode in MODES:
                size, chunks = 0, []
                for chunk in _read_object(objects, name):
                    size += len(chunk)
                    chunks.append(store.add(chunk))
                entry = BundleEntry(path, FILE, MODES[mode], size, tuple(chunks))
            elif kind == "blob":
                entry = BundleEntry(path, LINK, to=b"".join(_read_object(objects, name)))
            else:
                left_out.append(f"{decode_file_name(path)} is a repository of its own")
                continue
            try:
                entry.validate()
                entries.append(entry)
            except InvalidBundleError as unfit:
                if is_target(entry.to):
                    outward.append(entry)
                if repository.dockerfile is None or not is_target(entry.to):
                    left_out.append(unfit.detail)
    if repository.include is not None:
        included = {posixpath.normpath(f"/{path}").lstrip("/") for path in repository.include}
        selection = select_files(
            CommittedFolder(store, [*entries, *outward]), SelectionRequest(included=included)
        )
        entries = [entry for entry in entries if not (entry.path_segments and selection.matches(entry.path))]
        left_out += [f"{omission.path} is a credential" for omission in selection.withheld_credentials]
    bundle = store_folder_bundle(store, entries, repository)
    if repository.dockerfile is not None:  # ignored files need not travel to the node that builds
        ignored = load_build_ignore_rules(store, bundle.digest, repository.dockerfile)
        kept = ignored.filter_entries(sorted([*entries, *outward], key=lambda entry: entry.path_segments))
        bundle = store_folder_bundle(store, _separate_outward_links(list(kept), set(outward)), repository)
    return FetchedCommit(store.commit_bundle(bundle.digest), commit, tuple(left_out))


def _separate_outward_links(entries: list[BundleEntry], outward: set[BundleEntry]) -> list[BundleEntry]:
    """Return the entries with each link that leads out in the `links` of its folder."""
    links: defaultdict[tuple[bytes, ...], list[tuple[bytes, bytes]]] = defaultdict(list)
    for link in filter(outward.__contains__, entries):
        links[link.path_segments[:-1]].append((link.path_segments[-1], link.to))
    return [
        replace(entry, links=tuple(links.get(entry.path_segments, ())))
        for entry in entries
        if entry not in outward
    ]


def _read_object(objects: subprocess.Popen[bytes], name: str) -> Iterator[bytes]:
    """Yield the content of an object in chunks."""
    assert objects.stdin is not None and objects.stdout is not None
    objects.stdin.write(f"{name}\n".encode())
    objects.stdin.flush()
    left = int(objects.stdout.readline().split()[2])
    while left:
        chunk = objects.stdout.read(min(left, BUNDLE_CHUNK_BYTES))
        if not chunk:
            raise Refusal("git_failed", "the repository is damaged", status=502)
        left -= len(chunk)
        yield chunk
    objects.stdout.read(1)


def _require_size_within_limit(repository: Repository, size: int) -> None:
    if size > NUMBERS.files_beside_max_bytes:
        limit = format_byte_size(NUMBERS.files_beside_max_bytes)
        raise _build_refusal(repository, f"it is larger than {limit} (DMS_FILES_BESIDE_MAX_BYTES)")


def _build_refusal(repository: Repository, reason: str, hint: str = Repository.HINT) -> Refusal:
    if token := repository.login.rpartition(b":")[2].decode("utf-8", "replace"):
        reason = reason.replace(token, "***")  # these may be words of the server
    return Refusal("repository_failed", f"{repository.url}: {reason}", status=422, hint=hint)
