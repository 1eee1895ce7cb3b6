"""Git repositories in place of folders: the site fetches their files."""

from __future__ import annotations

from dataclasses import dataclass

from dmsweb.client.errors import SiteRefusal
from dmsweb.client.session import SiteSession

# The site fetches for at most some minutes.
FETCH_S = 600.0


@dataclass(frozen=True, slots=True)
class FetchedRepository:
    """The files of a repository on the site."""

    digest: str
    size: int


def fetch_repository_on_site(
    session: SiteSession, address: str, dockerfile: str | None = None
) -> FetchedRepository:
    """Let the site fetch the files of a repository, or those for a Dockerfile, and say which commit they are."""
    request = {"Address": address} | ({} if dockerfile is None else {"Dockerfile": dockerfile})
    try:
        response = session.call("/dms/node/deployment/files/git", request, timeout_s=FETCH_S)
    except SiteRefusal as refusal:
        if dockerfile is None or not refusal.rejects_unknown_field("Dockerfile"):
            raise
        session.output.log(
            f"warning: {address}: the site's release does not apply its .dockerignore; 0.3.0 does"
        )
        return fetch_repository_on_site(session, address)
    session.output.log(f"{address} is at commit {response['Commit'][:12]}")
    for text in response["LeftOut"]:
        session.output.log(f"{address}: left out: {text}")
    return FetchedRepository(response["Bundle"], response["Bytes"])
