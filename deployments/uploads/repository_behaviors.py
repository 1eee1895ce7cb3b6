"""The behavior that fetches a Git repository, with the caller's login for it."""

from dataclasses import replace

from deployments.formats.repository import Repository
from deployments.secrets.services import add_git_login
from deployments.uploads.messages import RepositoryRequest, RepositoryResponse
from deployments.uploads.services import fetch_git_repository
from node.actors.registry import Call, behavior


@behavior("/dms/node/deployment/files/git", request=RepositoryRequest, response=RepositoryResponse)
def files_git(call: Call, request: RepositoryRequest) -> RepositoryResponse:
    """Fetch the files of a Git repository for the caller. This may take a minute."""
    include = None if request.include is None else tuple(request.include)
    repository = replace(Repository.parse(request.address), dockerfile=request.dockerfile, include=include)
    fetched = fetch_git_repository(call.invoker, add_git_login(call.invoker, repository))
    return RepositoryResponse(
        bundle=fetched.bundle.digest,
        type=fetched.bundle.type,
        entries=fetched.bundle.entries,
        size=fetched.bundle.size,
        commit=fetched.commit,
        left_out=list(fetched.left_out),
    )
