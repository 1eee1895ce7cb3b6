"""The file of a backup: a gzipped tar whose first member, `manifest.json`, lists all others with size and SHA-256.

The file may come from anywhere, so reading it is strict: only members that the manifest lists are extracted, as regular
files of the listed size below one folder.
"""

import gzip
import hashlib
import json
import shutil
import tarfile
import time
from collections.abc import Iterator, Mapping, Sequence
from io import BytesIO
from pathlib import Path
from typing import IO, Literal, Protocol, TypedDict

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.backup.contents import BEFORE_FORMAT_2, BackupOmission, is_allowed_in_backup

# Format 1 held a fixed list of folders, and did not say what it left out. Format 2 had no datasets.
FORMAT = 3
MANIFEST = "manifest.json"
# In a repository, the manifest and the files lie in this folder, and in no archive.
TOP = "site"
# Beside it, this folder has the datasets, as work/volumes of a home has.
DATASETS_TOP = "volumes"
# It names each chunk of the results, which takes about 600 MiB for a terabyte.
MANIFEST_MAX_BYTES = 2 << 30
CHUNK = 1 << 20
RESTORE_HINT = "use another backup, because the content of this one may be wrong"


class BackupFile(Protocol):
    """A path, or anything else that gives the same bytes each time."""

    def open(self, mode: Literal["rb"], /) -> IO[bytes]:
        """Return the content."""


class SavedCheckpoint(TypedDict):
    """The results that a running job had during the backup. `digest` names their bundle in the owner's store."""

    allocation: str
    attempt: int
    digest: str
    size_bytes: int
    places: list[str]
    taken_at: str


class FileChecksum(TypedDict):
    """The size and the hash of a file in a backup."""

    size: int
    sha256: str


class BackupManifest(TypedDict, total=False):
    """The first file of a backup of a site."""

    format: int
    version: str
    created_at: str
    did: str
    database: str
    migrations: dict[str, list[str]]
    logs: bool
    left_out: list[BackupOmission]
    files: dict[str, FileChecksum]
    checkpoints: list[SavedCheckpoint]
    volumes: Sequence[Mapping[str, object]]
    snapshot: str


def compute_file_checksums(files: Mapping[str, BackupFile]) -> dict[str, FileChecksum]:
    """Return the size and SHA-256 of every file, by its name in the archive. Raises OSError if one cannot be read."""
    checksums: dict[str, FileChecksum] = {}
    for name, path in files.items():
        digest = hashlib.sha256()
        size = 0
        with path.open("rb") as file:
            while chunk := file.read(CHUNK):
                digest.update(chunk)
                size += len(chunk)
        checksums[name] = {"size": size, "sha256": digest.hexdigest()}
    return checksums


def encode_manifest(manifest: BackupManifest) -> bytes:
    """Return the content of `manifest.json`."""
    return json.dumps(manifest, indent=1, sort_keys=True).encode()


def write_backup_archive(
    target: IO[bytes], manifest: BackupManifest, files: Mapping[str, BackupFile]
) -> None:
    """Write the archive. `manifest` must hold the `entries` of the same files. Raises OSError if the disk is full."""
    with (
        gzip.GzipFile(fileobj=target, mode="wb", compresslevel=3, mtime=0, filename="") as zipped,
        tarfile.open(fileobj=zipped, mode="w|") as tar,
    ):
        text = encode_manifest(manifest)
        _add(tar, MANIFEST, len(text), BytesIO(text))
        for name, path in files.items():
            with path.open("rb") as file:
                _add(tar, name, manifest["files"][name]["size"], file)


def _add(tar: tarfile.TarFile, name: str, size: int, file: IO[bytes]) -> None:
    member = tarfile.TarInfo(name)
    member.size, member.mode, member.mtime = size, 0o600, int(time.time())
    tar.addfile(member, file)


def read_backup_archive(source: IO[bytes], into: Path | None = None) -> BackupManifest:
    """Check a whole archive and return its manifest. With `into`, extract its files below that folder.

    Raises Refusal: `backup_damaged` or `not_a_backup` for a bad file, `insufficient_disk` if the disk is too full.
    """
    try:
        with tarfile.open(fileobj=source, mode="r|gz") as tar:
            members = iter(tar)
            manifest = _read_manifest(tar, members)
            if into is not None:
                _require_free_space(into, manifest)
            seen = {_extract_member(tar, member, manifest["files"], into) for member in members}
    except (tarfile.TarError, EOFError, gzip.BadGzipFile, OSError) as error:
        if isinstance(error, OSError) and error.errno is not None:
            raise  # the fault is the disk's and not the archive's
        raise Refusal("backup_damaged", f"the backup cannot be read: {error}", hint=RESTORE_HINT) from None
    missing = sorted(set(manifest["files"]) - seen)
    if missing:
        raise _build_damage_refusal(
            f"{missing[0]} is missing" + (f", and {len(missing) - 1} more" if missing[1:] else "")
        )
    return manifest


def read_backup_folder(top: Path, into: Path | None = None, *, skip: str = "") -> BackupManifest:
    """Check the files that restic has restored, except in the folder `skip`. With `into`, move them below it."""
    top = top.parent.resolve() / top.name
    manifest = _parse_manifest(_require_regular_file(top, MANIFEST).read_bytes())
    for name, entry in manifest["files"].items():
        if skip and name.startswith(f"{skip}/"):
            continue
        path = _require_regular_file(top, name)
        if compute_file_checksums({name: path})[name] != entry:
            raise _build_damage_refusal(f"the checksum of {name} is wrong")
        if into is not None:
            (into / name).parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            path.replace(into / name).chmod(0o600)
    return manifest


def _require_regular_file(top: Path, name: str) -> Path:
    path = top / name
    if not path.is_file() or path.resolve() != path:
        raise _build_damage_refusal(f"{name} is missing")
    return path


def _read_manifest(tar: tarfile.TarFile, members: Iterator[tarfile.TarInfo]) -> BackupManifest:
    first = next(members, None)
    file = tar.extractfile(first) if first is not None and first.isreg() else None
    if first is None or file is None or first.name != MANIFEST or first.size > MANIFEST_MAX_BYTES:
        raise Refusal(
            "not_a_backup",
            f"the file is not a backup, because it does not begin with {MANIFEST}",
            hint=f"give a file that {DMS} site backup wrote",
        )
    return _parse_manifest(file.read())


def _parse_manifest(text: bytes) -> BackupManifest:
    try:
        manifest: BackupManifest = json.loads(text)
        files = {
            str(name): (int(checksum["size"]), str(checksum["sha256"]))
            for name, checksum in manifest["files"].items()
        }
        format_version = int(manifest["format"])
        manifest["left_out"] = [
            BackupOmission(what=str(omission["what"]), paths=list(map(str, omission["paths"])))
            for omission in manifest.get("left_out", BEFORE_FORMAT_2)
        ]
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise _build_damage_refusal(f"its {MANIFEST} cannot be read ({error!r})") from None
    if not 1 <= format_version <= FORMAT:
        raise Refusal(
            "backup_newer",
            f"the backup has format {format_version}; this release reads formats up to {FORMAT}",
            hint="restore it with the release that wrote it",
        )
    bad = [name for name, (size, _) in files.items() if not is_allowed_in_backup(name) or size < 0]
    if bad:
        raise _build_damage_refusal(f"it holds {bad[0]!r}, which is not part of a site")
    return manifest


def _require_free_space(into: Path, manifest: BackupManifest) -> None:
    needed = sum(int(checksum["size"]) for checksum in manifest["files"].values())
    free = shutil.disk_usage(into).free
    if needed > free:
        raise Refusal(
            "insufficient_disk",
            f"the backup needs {needed >> 20} MiB, and {free >> 20} MiB are free at {into}",
            hint="free some space, or choose another DMS_HOME",
        )


def _extract_member(
    tar: tarfile.TarFile, member: tarfile.TarInfo, files: Mapping[str, FileChecksum], into: Path | None
) -> str:
    """Check a member against the manifest, and extract it below `into` if that is given; return its name."""
    entry = files.get(member.name)
    file = tar.extractfile(member) if entry is not None and member.isreg() else None
    if entry is None or file is None or member.size != entry["size"]:
        raise _build_damage_refusal(f"{member.name!r} does not match its {MANIFEST}")
    digest = hashlib.sha256()
    path = into / member.name if into is not None else None
    if path is not None:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with (path or Path("/dev/null")).open("wb") as out:
        while chunk := file.read(CHUNK):
            digest.update(chunk)
            out.write(chunk)
    if digest.hexdigest() != entry["sha256"]:
        raise _build_damage_refusal(f"the checksum of {member.name} is wrong")
    if path is not None:
        path.chmod(0o600)
    return member.name


def _build_damage_refusal(problem: str) -> Refusal:
    return Refusal("backup_damaged", f"the backup is damaged: {problem}", hint=RESTORE_HINT)
