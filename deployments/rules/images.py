"""The names of images on the nodes that use them, and which image an instance ran."""

import hashlib
import json
import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from deployments.ensemble.workload.build import CONTEXT, SECRETS
from deployments.ensemble.workload.model import Workload
from node.images.rules import normalize_image_name

# The names of images that nodes build for one owner each. No registry has a name in this domain.
BUILT: Final = "dms-build.local/"
# The argument that gives a build with newer base images another name.
PULLED: Final = "DMS_PULLED"
# The images that each node makes of its own programs.
OWN: Final = "dms.local/"
# The one that fills a volume from the web.
FETCH: Final = f"{OWN}fetch:1"
ALWAYS, NEVER = "always", "never"
# A shorter beginning of an id may be a name, too.
ID: Final = re.compile(r"sha256:[0-9a-f]+|[0-9a-f]{12,64}")


def derive_image_name(workload: Workload, *, node: str, owner: str, deployment: str) -> str:
    """Return the name of the image that an execution uses on a node.

    `node` and `owner` are DIDs. The name of an image that is built there is the same as long as nothing that it depends
    on changes. As with BuildKit, the values of the build's secrets do not count.
    """
    build, declared_image = workload.build, workload.image
    if not build:
        return declared_image
    document = build.document()
    if build.secrets:
        document[SECRETS] = [[secret.id, secret.secret or None] for secret in build.secrets]
    parts = [node, owner, document, workload.platform or None]
    if build.pull or build.no_cache or workload.pull_policy == ALWAYS:
        parts.append(deployment)
    key = hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:32]
    plain = declared_image.partition("@")[0].rpartition("/")[2].partition(":")[0].lower()
    readable = re.sub(r"[^a-z0-9]+", "-", plain).strip("-")[:60].strip("-")
    return f"{BUILT}{readable or CONTEXT}:{key}"


@dataclass(frozen=True, slots=True)
class PinnedImage:
    """The image that an instance ran: its id on the node, and where it or the bases of its build came from.

    Each of the `sources` is NAME@DIGEST, with the name as the ensemble or the Dockerfile has it.
    """

    image_id: str = ""
    sources: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str) -> PinnedImage:
        """Return the image of an instance's column."""
        image_id, *sources = text.split() or [""]
        return cls(image_id, tuple(sources))

    def __str__(self) -> str:
        return " ".join((self.image_id, *self.sources)).strip()

    @property
    def digests(self) -> dict[str, set[str]]:
        """The digests under which registries have had each name."""
        digests_by_name: dict[str, set[str]] = {}
        for source in self.sources:
            name, _, digest = source.partition("@")
            digests_by_name.setdefault(name, set()).add(digest)
        return digests_by_name


def list_digest_references(reference: str, repo_digests: Collection[str]) -> tuple[str, ...]:
    """Return NAME@DIGEST for each of an image's `RepoDigests` that is of the repository of `reference`."""
    name = reference.partition("@")[0]
    digests = sorted({repo_digest.partition("@")[2] for repo_digest in repo_digests})
    full_names = set(map(normalize_image_name, repo_digests))
    return tuple(
        source for digest in digests if normalize_image_name(source := f"{name}@{digest}") in full_names
    )
