"""A refusal that no view has caught is a page in its own words, with its own status."""

import pytest
from django.http import HttpRequest, HttpResponse
from django.urls import path

from capabilities.rules.refusal import Refusal
from dmsweb.urls import urlpatterns as site


def refuses(request: HttpRequest) -> HttpResponse:
    raise Refusal("not_authorized", "bob may not invoke /dms/x", status=403, hint="ask for /dms/x")


urlpatterns = [path("refuses/", refuses), *site]
pytestmark = pytest.mark.urls(__name__)


def test_uncaught_refusal_renders_a_page_with_its_message_and_status(people):
    answer = people.client("bob").get("/refuses/")
    assert answer.status_code == 403
    assert b"bob may not invoke /dms/x" in answer.content
    assert b"ask for /dms/x" in answer.content
    assert b"<nav" in answer.content


def test_refusal_in_a_live_fragment_has_no_page_frame(people):
    answer = people.client("bob").get("/refuses/", headers={"X-Live": "1"})
    assert answer.status_code == 403
    assert b"bob may not invoke /dms/x" in answer.content
    assert b"<html" not in answer.content


def test_json_client_gets_a_problem_document(people):
    answer = people.client("bob").get("/refuses/", headers={"Accept": "application/json"})
    assert answer.status_code == 403
    assert answer["Content-Type"] == "application/problem+json"
    assert answer.json()["hint"] == "ask for /dms/x"
