"""Lists that are asked for what cannot be: a refusal that names what can."""

import pytest
from rest_framework.test import APIClient

from capabilities.services import ensure_user_identity
from dmsweb.accounts.services import create_user
from tests.support.deployments import factories

pytestmark = [pytest.mark.django_db, pytest.mark.postgresql]


@pytest.fixture
def api() -> APIClient:
    factories.make_node()
    person = create_user("alice")
    ensure_user_identity(person)
    client = APIClient()
    client.force_authenticate(person)
    return client


@pytest.mark.parametrize(
    ("query", "path", "hint"),
    [
        ("status=nonsense", "status", "Completed"),
        ("ordering=nonsense", "ordering", "created_at"),
        ("ordering=-name,nonsense", "ordering", "created_at"),
        ("created_at__gte=yesterday", "created_at__gte", ""),
    ],
)
def test_invalid_list_query_is_refused_with_the_valid_choices(
    api: APIClient, query: str, path: str, hint: str
) -> None:
    answer = api.get(f"/api/v1/deployments/?{query}")
    assert answer.status_code == 400
    document = answer.json()
    assert document["type"] == "urn:dms:problem:invalid_request"
    assert [reason["path"] for reason in document["errors"]] == [path]
    assert hint in document.get("hint", "")


@pytest.mark.parametrize("query", ["status=Completed", "ordering=-name,status", "ordering=", "status=", ""])
def test_valid_list_query_is_accepted(api: APIClient, query: str) -> None:
    assert api.get(f"/api/v1/deployments/?{query}").json() == {"items": [], "total": 0, "next": None}


def test_api_docs_page_loads_no_external_resources(api: APIClient) -> None:
    page = api.get("/api/docs/")
    assert page.status_code == 200
    assert b"https://" not in page.content
