"""Each reader of a waiting job gets the name of its predecessor only if they may see that work."""

import pytest
from django.test import Client

from capabilities.models import Identity
from capabilities.services import ApiTokenScope, apply_api_scope
from deployments.chains.visibility import reveal_predecessors
from deployments.models import Deployment
from tests.support.deployments.chains import advance, make_job, submit_after

pytestmark = pytest.mark.ci

SECRET = "merger"


def submit_chain(scene, image):
    """Submit a private job, and one after it that is shared with bob."""
    first = submit_after(scene, SECRET, make_job(image))
    second = submit_after(scene, "train", make_job(), {"Name": SECRET})
    scene.ask("share", ID=second, With=scene.bob.did, Level="manage")
    return first, second


def find_places_with_name(scene, person, key):
    """Return the behaviors and addresses about a deployment that show a person the predecessor's name."""
    client = Client()
    client.force_login(person.user)
    responses = {verb: str(scene.ask(verb, person, ID=key)) for verb in ("status", "info")}
    for place, address in {
        "rest": f"/api/v1/deployments/{key}/",
        "rest list": "/api/v1/deployments/?search=train",
        "rest events": f"/api/v1/deployments/{key}/events/",
        "export": f"/api/v1/events/export/?as=csv&deployment={key}",
        "page": f"/deployments/{key}/",
        "list": "/deployments/?q=train",
        "home": "/",
        "form": f"/deployments/new/?again={key}",
    }.items():
        response = client.get(address)
        assert response.status_code == 200, address
        responses[place] = response.content.decode()
    return {place for place, text in responses.items() if SECRET in text}


def test_only_people_who_see_the_predecessor_read_its_name_while_a_job_waits(scene):
    first, second = submit_chain(scene, "job:1")
    with_reason = {"status", "info", "rest", "rest list", "page", "list", "home", "form"}

    assert find_places_with_name(scene, scene.alice, second) == with_reason
    assert find_places_with_name(scene, scene.bob, second) == set()
    assert scene.ask("status", scene.bob, ID=second)["Error"] == "it waits until other work has succeeded"

    scene.ask("share", ID=first, With=scene.bob.did, Level="see")
    status = scene.ask("status", scene.bob, ID=second)
    assert status["Error"] == f"it waits until {SECRET} has succeeded"
    assert status["ReasonFields"]["predecessors"][0]["name"] == SECRET


@pytest.mark.parametrize("image", ["job:1", "failing"])
def test_the_timeline_names_a_private_predecessor_to_the_owner_and_stores_no_name(scene, image):
    first, second = submit_chain(scene, image)
    advance(scene, first)
    job = advance(scene, second)

    assert SECRET not in str([*Deployment.objects.filter(pk=second).values(), *job.events.values()])
    assert find_places_with_name(scene, scene.bob, second) == set()
    assert find_places_with_name(scene, scene.alice, second) >= {"info", "rest events", "export"}
    owners_timeline = [event["text"] for event in scene.ask("info", ID=second)["Events"]]
    assert not [text for text in owners_timeline if "the work that it wait" in text]


def test_the_owner_reads_why_a_wait_failed_after_the_predecessor_is_deleted(scene):
    first, second = submit_chain(scene, "failing")
    advance(scene, first)
    advance(scene, second)
    scene.ask("delete", ID=first)

    assert scene.ask("status", ID=second)["Error"] == f"it cannot start: {SECRET} has failed"


def test_a_token_for_one_deployment_does_not_learn_the_name_of_its_predecessor(scene):
    _, second = submit_chain(scene, "job:1")
    token_holder = apply_api_scope(Identity.objects.get(pk=scene.alice.pk), ApiTokenScope(deployment=second))

    assert SECRET not in str(scene.ask("info", token_holder, ID=second))


@pytest.mark.parametrize("image", [None, "job:1", "job:2"], ids=["start", "apply the same", "apply a change"])
def test_refusals_of_start_and_apply_name_a_private_predecessor_only_to_the_owner(scene, image):
    first, second = submit_chain(scene, "job:1")
    advance(scene, first)
    advance(scene, second)
    advance(scene, submit_after(scene, SECRET, make_job("failing")))
    verb, payload = (
        ("update", {"EnsembleID": second, "Ensemble": make_job(image)})
        if image
        else ("start", {"ID": second})
    )

    for_owner, for_guest = (scene.refusal(verb, person, **payload) for person in (scene.alice, scene.bob))

    assert for_owner.detail == f"{SECRET} has failed"
    assert for_guest.code == for_owner.code
    assert SECRET not in for_guest.detail_with_hint


def test_rows_without_a_predecessor_cost_no_query(scene, django_assert_num_queries):
    job = advance(scene, submit_after(scene, "alone", make_job("failing")))
    rows = [job, *job.events.all()]

    with django_assert_num_queries(0):
        reveal_predecessors(scene.bob, rows)
