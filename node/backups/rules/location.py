"""The address of a repository, and what opens it."""

import posixpath
import re
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal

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
