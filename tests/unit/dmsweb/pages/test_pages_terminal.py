"""The terminal's page: who gets it, what its policy lets in, and where it is offered."""

import re

import pytest
from django.utils import timezone

from capabilities.models import Token
from capabilities.services import revoke_issued_token
from deployments.exec.services import EXEC
from deployments.models import Allocation
from node.models import Node
from tests.support.rows import create_instance_row

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture
def path(people):
    made = people.deploy("bob", status="Running")
    create_instance_row(made, people.node, status="running")
    return "/deployments/bob/of-bob/terminal/hello/"


def test_security_policy_allows_styles_only_with_a_per_response_nonce(people, path):
    client = people.client("bob")
    nonces = set()
    for _ in range(2):
        answer = client.get(path)
        policy = answer.headers["Content-Security-Policy"]
        nonce = re.search(r"style-src 'self' 'nonce-([\w-]{20,})'", policy)
        assert nonce
        assert f'nonce="{nonce[1]}"' in answer.content.decode()
        assert "unsafe" not in policy
        nonces.add(nonce[1])
    assert len(nonces) == 2
    assert "nonce" not in client.get("/").headers["Content-Security-Policy"]


def test_terminal_scripts_load_only_on_the_terminal_page(people, path):
    client = people.client("bob")
    assert "xterm" in client.get(path).content.decode()
    for other in ("/", "/deployments/", path.partition("terminal")[0]):
        assert "xterm" not in client.get(other).content.decode()


def test_other_users_get_404_and_a_missing_capability_is_named(people, path):
    assert people.client("charlie").get(path).status_code == 404
    assert people.client("bob").get(path.replace("hello", "nope")).status_code == 404
    deployment = path.partition("terminal")[0]
    assert path in people.client("bob").get(deployment).content.decode()
    for token in Token.objects.filter(subject=people.identity("bob").did):
        revoke_issued_token(token)
    answer = people.client("bob").get(path.replace("bob/of-bob", Allocation.objects.get().deployment_id))
    assert answer.status_code == 403
    assert EXEC in answer.content.decode()
    assert path not in people.client("bob").get(deployment).content.decode()


def test_terminal_is_offered_only_for_running_allocations(people, path):
    Allocation.objects.update(status="failed")
    assert path not in people.client("bob").get(path.partition("terminal")[0]).content.decode()


def test_terminal_and_restart_are_not_offered_on_a_lost_machine(people, path):
    """Nobody there would answer: neither a terminal nor a restart."""
    Node.objects.filter(pk=people.node.pk).update(lost_at=timezone.now())
    page = people.client("bob").get(path.partition("terminal")[0]).content.decode()
    assert "Not answering" in page
    assert path not in page
    assert 'data-open="control-dialog"' not in page
