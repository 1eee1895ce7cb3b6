"""The formats of backups in restic: the repository's address, snapshots, their tags, keep rules and errors."""

import json
import posixpath
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from datetime import date, datetime, timedelta, tzinfo
from enum import StrEnum
from typing import Final, Self

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.variables import parse_variables

ADDRESS_MAX: Final = 500
FORMS: Final = "write /a/folder, s3:https://HOST/BUCKET or sftp://USER@HOST/FOLDER"
# A host or a user never begins with a dash, which ssh would read as an option.
HOST: Final = r"(?P<host>[A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:]+\])"
PORT: Final = r"(?::(?P<port>[0-9]{1,5}))?"
USER: Final = r"(?P<user>[A-Za-z0-9_][A-Za-z0-9_.-]*)"
S3: Final = re.compile(rf"s3:(?:https?://)?{HOST}{PORT}/(?P<path>[A-Za-z0-9][A-Za-z0-9_./-]*)")
SFTP: Final = (
    re.compile(rf"sftp://{USER}@{HOST}{PORT}/(?P<path>[A-Za-z0-9_./-]+)"),
    re.compile(rf"sftp:{USER}@{HOST}:(?P<path>[A-Za-z0-9_./-]+)"),
)
HOST_KEY: Final = re.compile(r"(?:^|\s)((?:ssh|ecdsa)-[a-z0-9-]+) (AAAA[A-Za-z0-9+/]+={0,2})(?:\s|$)")

CHANGED: Final = "changed"
CHANGED_WHILE_READ: Final = (
    "its files changed while they were read, so they may be half written or not fit together"
)

RECENT_MAX: Final = 50


EXISTS: Final = "repository_exists"
FULL: Final = "disk_full"
LOCKED: Final = "repository_locked"
MISSING: Final = "repository_missing"
WRONG_KEY: Final = "wrong_key"
MESSAGE_MAX_CHARS: Final = 300
# Code, restic's words, the fault, and what helps. The first that matches counts: restic ends many faults with the
# question whether there is a repository.
KNOWN_ERRORS: Final = (
    (
        WRONG_KEY,
        "wrong password",
        "the key does not open the repository",
        "give the key that its set-up showed",
    ),
    (
        EXISTS,
        "config file already exists|already initialized",
        "this address has a repository",
        "give its key",
    ),
    (MISSING, "bucket does not exist", "the server has no such bucket", "check the address"),
    (LOCKED, "already locked", "another program has locked the repository", "try again when that has ended"),
    (
        "wrong_host_key",
        "host key verification failed|no matching host key",
        "the SFTP server has another host key than the given one",
        "if the server has a new key, give that one",
    ),
    (
        "repository_denied",
        r"access ?denied|access key id|signature we calculated|permission denied \(",
        "the repository's server refuses the credentials",
        "check them, and their rights there",
    ),
    (
        "repository_unreachable",
        "connection refused|no such host|could not resolve|timed out|i/o timeout|unreachable|no route to|x509:",
        "the repository's server cannot be reached",
        "check its address, its certificate and the network",
    ),
    (FULL, "no space left|quota exceeded", "a disk is full", "free some space, or keep fewer backups"),
    (
        "repository_denied",
        "permission denied|read-only file system",
        "the site may not use a file or folder",
        "give the site's user the right to it",
    ),
    (
        MISSING,
        "is there a repository|repository does not exist",
        "there is no repository at this address",
        "check the address, and whether its disk is mounted",
    ),
    (
        "snapshot_missing",
        "no matching id|invalid id|failed to find snapshot",
        "the repository does not have this backup",
        "choose another one",
    ),
    (
        "repository_damaged",
        "contains errors|ciphertext verification|does not match|invalid data|not found in (index|repository)",
        "the repository is damaged",
        "check its disk, and set up backups at a new address",
    ),
)


@dataclass(frozen=True, slots=True)
class SnapshotTags:
    """`site` and `owner` are DIDs. The snapshot of the site itself has no `node`, `folder` and `name`."""

    site: str = ""
    reason: str = ""
    node: str = ""
    folder: str = ""
    name: str = ""
    owner: str = ""
    incomplete: str = ""

    def mark_as_changed(self) -> Self:
        """Return the tags for a volume that was written to while it was read. A missing dump weighs more."""
        return replace(self, incomplete=self.incomplete or CHANGED)

    def to_restic_tags(self) -> list[str]:
        """Return the tags as restic takes them."""
        return [f"{name}={value}" for name, value in asdict(self).items() if value]

    @classmethod
    def from_restic_tags(cls, tags: Iterable[str]) -> Self:
        """Return what the tags of a snapshot say. Those that other programs have set are ignored."""
        values = parse_variables(tags)
        return cls(**{field.name: values.get(field.name, "") for field in fields(cls)})


class RepositoryKind(StrEnum):
    """The kinds of places that hold a repository."""

    FOLDER = "folder"
    S3 = "s3"
    SFTP = "sftp"


@dataclass(frozen=True, slots=True)
class RepositoryAddress:
    """The parts of an address in restic's notation. With SFTP, a relative `path` begins at the user's home."""

    kind: RepositoryKind
    path: str
    host: str = ""
    port: int = 0
    user: str = ""


@dataclass(frozen=True, slots=True)
class RepositoryLocation:
    """A repository with all that opens it. `key` decrypts it; the other members admit the site to its server."""

    address: str
    key: str = field(repr=False)
    access_key: str = field(default="", repr=False)
    secret_key: str = field(default="", repr=False)
    region: str = ""
    ssh_key: str = field(default="", repr=False)
    host_key: str = ""

    def validate(self) -> RepositoryAddress:
        """Return the parts of the address. Raises Refusal if something that its kind needs is missing."""
        address = parse_repository_address(self.address)
        if not self.key or not self.key.isprintable():
            raise build_backup_setting_refusal(
                "key",
                "the repository's key is missing",
                f"give it as one line of text, as with {DMS} site restore ADDRESS --key-file FILE",
            )
        self.validate_s3()
        if address.kind is RepositoryKind.SFTP:
            parse_ssh_host_key(self.host_key)
            if "PRIVATE KEY" not in self.ssh_key:
                raise build_backup_setting_refusal(
                    "ssh_key", "SFTP needs a private SSH key", "give one without a passphrase"
                )
        return address

    def validate_s3(self) -> None:
        """Raise Refusal if the region is no name, or if an address on S3 lacks its keys."""
        # Without both, a client would look for other credentials, at last at the metadata address of a cloud.
        pair = (self.access_key, self.secret_key)
        if parse_repository_address(self.address).kind is RepositoryKind.S3 and not all(
            key.strip() and key.isprintable() for key in pair
        ):
            raise build_backup_setting_refusal(
                "secret_key",
                "S3 needs an access key and its secret key",
                "give both; a command reads AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            )
        if not re.fullmatch(r"[A-Za-z0-9_-]*", self.region):
            raise build_backup_setting_refusal(
                "region", "the region is not a name", "write it as in eu-central-1"
            )


def parse_repository_address(text: str) -> RepositoryAddress:
    """Return the parts of an address. Raises Refusal, which does not quote it: it might hold a password."""
    if len(text) <= ADDRESS_MAX and text.isprintable():
        if text.startswith("/"):
            return RepositoryAddress(RepositoryKind.FOLDER, posixpath.normpath(text))
        for kind, pattern in (
            (RepositoryKind.S3, S3),
            *((RepositoryKind.SFTP, sftp_pattern) for sftp_pattern in SFTP),
        ):
            parts = match.groupdict("") if (match := pattern.fullmatch(text)) else {}
            if parts and (port := int(parts.get("port") or 0)) < 1 << 16:
                return RepositoryAddress(
                    kind, parts["path"], parts["host"].strip("[]"), port, parts.get("user", "")
                )
    raise build_backup_setting_refusal("address", "this is not the address of a repository", FORMS)


def parse_ssh_host_key(text: str) -> str:
    """Return the type and the public key from a line of `ssh-keyscan`, of `known_hosts` or of a `.pub` file."""
    if match := HOST_KEY.search(text):
        return f"{match[1]} {match[2]}"
    hint = "give the line of the server's /etc/ssh/ssh_host_ed25519_key.pub, which begins with ssh-ed25519"
    raise build_backup_setting_refusal("host_key", "SFTP needs the public key of the server", hint)


def build_backup_setting_refusal(field_name: str, problem: str, hint: str) -> Refusal:
    """Return the refusal of one member of the settings."""
    reason = Reason("invalid", problem, path=field_name, hint=hint)
    return Refusal("invalid_request", problem, hint=hint, reasons=(reason,))


@dataclass(frozen=True, slots=True)
class SavedSnapshot:
    """A new snapshot. `root` is the folder at its top, and `unread` has the files that restic could not read."""

    id: str
    root: str
    files: int
    size_bytes: int
    added_bytes: int
    unread: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ListedSnapshot:
    """A snapshot that the repository lists."""

    id: str
    root: str
    at: datetime
    tags: SnapshotTags

    def is_site(self, did: str = "") -> bool:
        """Say whether it holds a site, and no volume. With `did`, it must be that site."""
        return bool(self.tags.site) and not self.tags.name and did in ("", self.tags.site)


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A file in a snapshot. `type` is restic's word, such as file, dir or symlink; `path` begins with /ROOT."""

    path: str
    type: str
    size: int
    mode: int
    uid: int
    gid: int
    modified_at: datetime


def select_site_snapshot(snapshots: Sequence[ListedSnapshot], id_prefix: str = "") -> ListedSnapshot:
    """Return the snapshot of a site whose id begins with `id_prefix`, or the newest.

    Raises Refusal if that is unclear.
    """
    matches = [snapshot for snapshot in snapshots if snapshot.is_site() and snapshot.id.startswith(id_prefix)]
    hint = f"{DMS} site restore ADDRESS --list shows the backups, and --snapshot chooses one"
    if not matches:
        which = f" whose id begins with {id_prefix[:64]!r}" if id_prefix else ""
        raise Refusal("not_found", f"the repository has no backup of a site{which}", status=404, hint=hint)
    if id_prefix and matches[1:]:
        raise Refusal("ambiguous", f"the ids of {len(matches)} backups begin with {id_prefix!r}", hint=hint)
    if len({snapshot.tags.site for snapshot in matches}) > 1:
        raise Refusal("ambiguous", "the repository has the backups of several sites", hint=hint)
    return max(matches, key=lambda snapshot: snapshot.at)


@dataclass(frozen=True, slots=True)
class KeepPolicy:
    """The last snapshot stays of so many days, weeks and months that have one. Those of the `recent` time all stay."""

    daily: int
    weekly: int
    monthly: int
    recent: timedelta

    @property
    def max_age(self) -> timedelta:
        """The age of the oldest snapshot that stays if there is one every day."""
        return max(self.recent, timedelta(days=max(self.daily, 7 * self.weekly, 31 * self.monthly)))


def select_snapshots_to_keep(
    times: Sequence[datetime], keep: KeepPolicy, *, now: datetime, zone: tzinfo, ended: bool
) -> set[datetime]:
    """Return the times of the snapshots that stay.

    Days without a snapshot do not count, so the first backup after a long pause deletes almost nothing. A deleted
    volume (`ended`) gets no new snapshots that push the old ones out, so they go when they are older than `reach`.
    """
    newest = sorted(times, reverse=True)
    retained = {*newest[:1], *(at for at in newest[:RECENT_MAX] if now - at < keep.recent)}
    periods: tuple[tuple[int, Callable[[date], object]], ...] = (
        (keep.daily, lambda day: day),
        (keep.weekly, lambda day: day.isocalendar()[:2]),
        (keep.monthly, lambda day: (day.year, day.month)),
    )
    for count, period in periods:
        last: dict[object, datetime] = {}
        for at in newest:
            last.setdefault(period(at.astimezone(zone).date()), at)
        retained.update(list(last.values())[:count])
    return {at for at in retained if not ended or now - at < keep.max_age}


def build_restic_refusal(errors: str, location: RepositoryLocation) -> Refusal:
    """Return the refusal for what a failed restic has written. Its text holds no key and no credential."""
    lines = [_extract_message(line) for line in errors.splitlines() if line.strip()] or ["it gave no reason"]
    for code, pattern, problem, hint in KNOWN_ERRORS:
        if matching_lines := [line for line in lines if re.search(pattern, line, re.IGNORECASE)]:
            quotation = (
                "" if code in (WRONG_KEY, MISSING) else f" ({_mask_secrets(matching_lines[0], location)})"
            )
            return Refusal(code, problem + quotation, status=409, hint=hint)
    last = next((line for line in lines if line.startswith("Fatal")), lines[-1])
    return Refusal("restic_failed", f"restic failed: {_mask_secrets(last, location)}", status=409)


def _extract_message(line: str) -> str:
    """Return the message of a line, which newer releases of restic write as JSON."""
    try:
        document = json.loads(line)
        return " ".join(str(document.get("message") or document["error"]["message"]).split())
    except ValueError, KeyError, TypeError, AttributeError:
        return line.strip()


def _mask_secrets(line: str, location: RepositoryLocation) -> str:
    for secret in filter(None, (location.key, location.secret_key, location.access_key)):
        line = line.replace(secret, "***")
    return line.removeprefix("Fatal: ")[:MESSAGE_MAX_CHARS]


def format_run_kind(kind: str) -> str:
    """Return the name of a kind. Rows and responses call a restore test `proof`."""
    return "restore test" if kind == "proof" else kind
