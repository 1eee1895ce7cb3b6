"""Git repositories in place of folders: the site fetches their files."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dmsweb.client.session import SiteSession

FETCH: Final = "/dms/node/deployment/files/git"
# The site fetches for at most some minutes.
FETCH_S = 600.0


@dataclass(frozen=True, slots=True)
class RepositoryUpload:
    """A repository in place of a folder, with the paths of `--include`."""

    address: str
    include: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class FetchedRepository:
    """The files of a repository on the site."""

    digest: str
    size: int


def fetch_repository_on_site(
    session: SiteSession, address: str, *, dockerfile: str | None = None, include: Sequence[str] = ()
) -> FetchedRepository:
    """Let the site fetch the files of a repository for an upload, or for a Dockerfile, and name their commit."""
    field, value = ("Include", list(include)) if dockerfile is None else ("Dockerfile", dockerfile)
    response = session.call(FETCH, {"Address": address, field: value}, timeout_s=FETCH_S)
    session.output.log(f"{address} is at commit {response['Commit'][:12]}")
    for text in response["LeftOut"]:
        session.output.log(f"{address}: left out: {text}")
    return FetchedRepository(response["Bundle"], response["Bytes"])
