"""Files that are put into a workload before it starts: texts, secrets, uploads, downloads and datasets."""

import base64
from dataclasses import dataclass, replace
from typing import Final, Self

from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.field_types import TextRule
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import Record, declare_field
from deployments.ensemble.names import SECRET
from deployments.formats.entries import ID_MAX, TIME, is_digest

# Members that the translator and the command line write.
FILES, BUNDLE, DATASET, MODIFIED = "files", "bundle", "dataset", "modified"
SECRETS_FOLDER: Final = "/run/secrets"
CHECKSUMS: Final = "sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}"
SECRET_NAME: Final = TextRule(
    SECRET, "such as DB_PASSWORD or lab/vision/DB_PASSWORD", "is no name of a secret"
)
_PATH: Final = TextRule(
    lambda path: path.startswith("/") and ".." not in path.split("/") and not path.endswith("/"),
    "such as /etc/app/config.yml",
    "is no absolute path of a file",
)
_URL: Final = TextRule(
    r"https?://[^\s/@]+(/\S*)?", "such as https://example.org/disk.qcow2", "is no web address"
)
_CHECKSUM: Final = field_types.text(
    TextRule(CHECKSUMS, "sha256: and 64 digits, or sha512: and 128", "is no checksum"),
    required="that of the file, as its publisher lists it: sha256:.. or sha512:..",
)
_EXCLUDED: Final = {
    BUNDLE: ("content", "base64", "mode", "url"),
    DATASET: (BUNDLE, "url", "secret", "content", "base64", "mode", "uid", "gid", MODIFIED),
    "url": ("content", "base64", "mode", "secret"),
    "secret": ("content", "base64"),
    "uid": (BUNDLE, "url"),
    "gid": (BUNDLE, "url"),
    MODIFIED: (BUNDLE, "url", "secret"),
}


@dataclass(frozen=True, kw_only=True)
class FileSpec(Record):
    """One file or folder. Its content is that of `dataset`, `bundle`, `url`, `secret`, `base64` or `content`."""

    WHAT, REQUIRED = "a file", ("path",)

    path: str = declare_field(field_types.text(_PATH, required=_PATH.hint), "the path in the container")
    content: str | None = declare_field(field_types.CONTENT, "the content of a text file")
    base64: str = declare_field(field_types.text(), "the content of a binary file, in base64")
    mode: str = declare_field(
        field_types.text(TextRule("0?[0-7]{3}", 'such as "0755"', "are no rights")),
        "the permissions, such as 0755; default: 0644",
    )
    uid: int = declare_field(field_types.number(0, ID_MAX), "the owner's user id; default: 0")
    gid: int = declare_field(field_types.number(0, ID_MAX), "the group id; default: 0")
    modified: str = declare_field(
        field_types.text(TextRule(TIME, 'seconds since 1970, such as "1700000000.25"', "is no time")),
        "the modification time of a file with `content` or `base64`, in seconds since 1970",
    )
    bundle: str = declare_field(
        field_types.text(
            TextRule(is_digest, "deploy a compose file with the folder beside it", "is no digest")
        ),
        "the digest of an uploaded file or folder",
    )
    dataset: str = declare_field(
        field_types.text(
            TextRule(
                r"[^\0\n@]{1,300}(@[0-9]{1,9})?", "such as scans or ada/scans@2", "is no name of a dataset"
            )
        ),
        "a published volume, read-only: NAME, or NAME@VERSION",
    )
    digest: str = declare_field(
        field_types.text(TextRule(is_digest, "leave it out", "is no digest")),
        "the digest of the dataset's version; set by the site",
    )
    secret: str = declare_field(
        field_types.text(SECRET_NAME), "the name of a secret, whose value is the content"
    )
    confidential: bool = declare_field(
        field_types.flag(), "nobody can download it; always so for a `secret`, and below /run/secrets"
    )
    url: str = declare_field(
        field_types.text(), "the web address from which the node downloads it, read-only"
    )
    checksum: str = declare_field(
        field_types.text(), "the checksum of the file at `url`, as sha256:.. or sha512:.."
    )
    read_only: bool = declare_field(
        field_types.flag(default=True), "with `bundle`: mount it read-only; default: true"
    )

    @property
    def is_inline(self) -> bool:
        """Whether the ensemble has its content. The others are mounted, or copied in parts."""
        return not (self.bundle or self.url or self.dataset)

    def check_and_normalize(self, reader: FieldReader) -> Self:
        """Report members that exclude each other, and drop those that do not count."""
        source = next((key for key in (DATASET, BUNDLE, "url", "secret") if getattr(self, key)), "")
        for chosen in (key for key in (source, "uid", "gid", MODIFIED) if key and getattr(self, key)):
            for key in (key for key in _EXCLUDED[chosen] if reader.find(key) is not None):
                reader.error(key, f"`{key}` and `{chosen}` exclude each other", "leave one of them out")
        if self.dataset:
            if not self.read_only:
                reader.error("read_only", "nobody can write to a dataset", "mount a volume beside it")
            return replace(self, checksum="")
        if self.digest:
            reader.error("digest", "only a dataset has a `digest`", "leave it out")
        if self.bundle:
            return replace(self, secret="", checksum="")
        if self.base64 and not _is_base64(self.base64):
            reader.error("base64", "this is not base64", "write text as `content`")
        checksum = read_url_checksum(reader, "url", self.url) if self.url else ""
        content = None if source or self.base64 else self.content or ""
        return replace(self, checksum=checksum, content=content, read_only=True)


def is_http_url(text: str) -> bool:
    """Say whether a text is a web address, and not a path or a name."""
    return text.lower().startswith(("http://", "https://"))


def read_url_checksum(reader: FieldReader, key: str, url: str) -> str:
    """Check the web address in the member `key`, and return the checksum beside it."""
    if error := _URL.describe_violation(url):
        reader.error(key, error, _URL.hint)
    return _CHECKSUM.read(reader, "checksum")


def _is_base64(text: str) -> bool:
    try:
        base64.b64decode(text, validate=True)
    except ValueError:
        return False
    return True
