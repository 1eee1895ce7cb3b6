"""One refusal lists all allowances that a file needs, and one command or one button gives them."""

import shlex

import pytest
from django.urls import reverse
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.compose.allowance_notes import merge_allowance_notes
from deployments.compose.translation import translate_compose
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment
from deployments.plans.plan import plan_placement
from dmsweb.cli.common.session import Session
from dmsweb.cli.main import run
from node.allowances.rules import (
    ALLOWANCES,
    AllowanceHint,
    has_allowance,
    parse_allowance,
    parse_allowance_arguments,
)
from node.models import Allowance, Node
from tests.support.deployments import factories
from tests.support.web.allowances import GIVE, ask, unmeasured  # noqa: F401

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
FILE = """
services:
  proxy:
    image: proxy
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro", "/srv/my files:/a", "/srv/b:/b:ro"]
  hub:
    image: hub
    use_api_socket: true
    devices: [/dev/dri]
    volumes: ["/srv/my files:/a:ro"]
"""
NEEDED = {"docker_socket", "host_paths /srv/my files", "host_paths /srv/b:ro", "devices /dev/dri"}


@pytest.fixture(autouse=True)
def with_docker(people):
    Node.objects.update(executors={"docker": {"available": True, "detail": "", "hint": ""}})


def stored():
    return {(row.allowance, row.whom) for row in Allowance.objects.all()}


def pressed(page):
    """Return the fields that the button of a page sends."""
    (lacking, *_) = page.context["lacking"]
    assert f'name="allow" value="{lacking.node.pk}"' in page.content.decode()
    return {"allow": lacking.node.pk, f"allow-{lacking.node.pk}": list(lacking.allowances)}


def test_suggested_command_gives_and_withdraws_all_needed_allowances(people, monkeypatch):
    alice, bob, text = people.identity("alice"), people.identity("bob"), translate_compose(FILE).text
    monkeypatch.setattr(Session, "call", lambda session, path, payload: ask(alice, path, **payload))
    with pytest.raises(Refusal, match="needs 4 allowances") as refused:
        factories.submit_ensemble(people.node, bob, text)
    assert sum("./dms machines allow" in one.hint for one in refused.value.reasons) == 1
    command = refused.value.hint.partition("to run: ./dms ")[2]
    assert plan_placement(owner=bob, node=people.node, ensemble=text).reasons[0]["hint"].endswith(command)
    assert run(shlex.split(command)) == 0
    assert stored() == {(one, "bob") for one in NEEDED}
    assert factories.submit_ensemble(people.node, bob, text)
    assert run([*shlex.split(command), "--withdraw"]) == 0
    assert stored() == set()


def test_one_invalid_allowance_rejects_the_whole_request(people):
    with pytest.raises(Refusal) as refused:
        ask(people.identity("alice"), GIVE, Allowance="privileged", More=["host_paths media", "root"])
    assert (len(refused.value.reasons), stored()) == (2, set())


def test_empty_path_argument_does_not_allow_all_paths():
    _, (name, path) = parse_allowance_arguments(["host_paths", "/srv", ""])
    assert parse_allowance(name, path)[1]


PATHS = st.text("ab '$", min_size=1, max_size=3).map(lambda text: f"/dev/{text}x")


@given(
    st.lists(
        st.sampled_from(list(ALLOWANCES))
        | st.builds("host_paths {}{}".format, PATHS, st.sampled_from(["", ":ro"]))
        | st.builds("devices {}".format, PATHS),
        min_size=1,
    )
)
def test_suggested_command_gives_only_the_needed_allowances(needed):
    words = shlex.split(AllowanceHint(whom="").format_command(needed))[3:]
    found = {parse_allowance(name, path)[0] for name, path in parse_allowance_arguments(words)}
    assert found <= set(needed)
    assert all(has_allowance(found, one) for one in needed)


def test_compose_warnings_suggest_one_command_for_the_missing_allowances():
    notes = merge_allowance_notes(
        translate_compose(FILE), {"devices /dev/dri", "host_paths /srv/b"}
    ).not_carried
    (hint,) = (note.hint for note in notes if "./dms machines allow" in note.hint)
    assert hint.endswith("./dms machines allow docker_socket host_paths '/srv/my files'")


def test_editor_button_gives_all_allowances_and_deploys(people):
    path, alice = reverse("deployment-new"), people.client("alice")
    button = pressed(alice.post(path, {"source": FILE}))
    assert 'name="allow"' not in people.client("bob").post(path, {"source": FILE}).content.decode()
    assert people.client("bob").post(path, {"source": FILE} | button).status_code == 403
    assert stored() == set()
    assert alice.post(path, {"source": FILE} | button).status_code == 302
    assert stored() == {(one, "alice") for one in NEEDED}


def test_allow_button_below_a_plan_does_not_deploy(people):
    path, alice = reverse("deployment-new"), people.client("alice")
    button = pressed(alice.post(path, {"source": FILE, "plan": "1"}))
    assert alice.post(path, {"source": FILE, "planned": "1"} | button).context["plan"]["placeable"]
    assert not Deployment.objects.exists()


def test_allow_button_for_a_new_version_gives_all_allowances_and_shows_the_review(people):
    first = translate_compose("services: {hub: {image: hub}}").text
    row = factories.submit_ensemble(people.node, people.identity("alice"), first)
    path, alice = reverse("deployment-change", args=[row.pk]), people.client("alice")
    button = pressed(alice.post(path, {"source": FILE}))
    assert alice.post(path, {"source": FILE} | button).status_code == 200
    assert stored() == {(one, "alice") for one in NEEDED}


def test_allow_button_of_a_failed_deployment_restarts_it(people, monkeypatch):
    # With other nodes to ask, the refusal comes from the bids.
    monkeypatch.setattr("deployments.submission.gate.may_run_elsewhere", lambda owner, config: True)
    row = factories.submit_ensemble(people.node, people.identity("bob"), translate_compose(FILE).text)
    assert deployment_advance(row.pk) == "Failed"
    alice = people.client("alice")
    alice.post(reverse("deployment-start", args=[row.pk]), pressed(alice.get(f"/deployments/{row.pk}/")))
    assert deployment_advance(row.pk) == "Provisioning"
