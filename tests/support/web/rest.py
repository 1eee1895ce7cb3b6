"""A client of the REST API, and what it submits."""

from typing import Any

from rest_framework.test import APIClient

from capabilities.services import ensure_peer_identity
from dmsweb.accounts.token.services import create_api_token
from node.models import Node
from tests.support.deployments import factories
from tests.support.node.messaging import Sender

TASK = factories.make_ensemble({"hello": factories.make_allocation()})
JOB = "services: {train: {image: base, x-dms: {results: [/out]}}}"


class ApiClient:
    """A program with a person's API token."""

    def __init__(self, user: Any, **limits: Any) -> None:
        self.client = APIClient(
            headers={"authorization": f"Bearer {create_api_token(user, 'test', **limits)}"}
        )

    def __call__(self, method: str, path: str, **body: Any) -> Any:
        return getattr(self.client, method)(f"/api/v1/{path}", body or None, format="json")


def create_lent_node() -> Node:
    lender = ensure_peer_identity(Sender().did)
    return Node.known.create(
        identity=lender, name=lender.did[-9:], cid=lender.did[-9:], peer_id=lender.did[-9:], site=lender.did
    )
