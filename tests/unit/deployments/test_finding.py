"""Finding a deployment by what a person types: its id, the id's beginning, or its name."""

import pytest
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.models import Deployment
from deployments.selectors import deployment_get
from deployments.submission.services import submit_deployment
from tests.support.deployments import factories

pytestmark = pytest.mark.django_db


def test_name_resolves_to_the_active_deployment_or_else_the_newest() -> None:
    node, alice, bob = factories.make_node(), factories.make_owner("alice"), factories.make_owner("bob")
    text = factories.make_ensemble({"one": factories.make_allocation()}, metadata={"name": "hello"})

    def submit(owner: Identity) -> str:
        return submit_deployment(node=node, owner=owner, ensemble=text, now=timezone.now()).pk

    first = submit(alice)
    submit(bob)
    assert deployment_get(alice, "hello").pk == first
    second = submit(alice)
    with pytest.raises(Refusal) as refused:
        deployment_get(alice, "hello")
    assert (refused.value.code, refused.value.status) == ("ambiguous", 409)
    assert refused.value.detail == "2 deployments named hello have not ended"
    hint = refused.value.hint
    assert hint.index(second[:8]) < hint.index(first[:8])
    assert hint.count("(Preparing)") == 2
    assert deployment_get(alice, first[:8]).pk == first
    Deployment.objects.filter(pk=second).update(status="Completed")
    assert deployment_get(alice, "hello").pk == first, "the one that has not ended"
    Deployment.objects.filter(pk=first).update(status="Failed")
    assert deployment_get(alice, "hello").pk == second, "the newest"
    for _ in range(6):
        submit(alice)
    with pytest.raises(Refusal, match="more than 5"):
        deployment_get(alice, "hello")


def test_unknown_deployment_returns_404_with_a_hint_to_list_all() -> None:
    factories.make_node()
    with pytest.raises(Refusal) as refused:
        deployment_get(factories.make_owner(), "nosuch")
    assert refused.value.status == 404
    assert "./dms ps --all" in refused.value.hint
