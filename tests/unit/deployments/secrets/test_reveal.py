"""Who can read a generated secret, and which values stay unreadable."""

import json
import logging
from dataclasses import dataclass

import pytest
from django.test import Client
from django.utils import timezone

from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Allocation, AllocationSecrets, Deployment, DeploymentEvent, Secret, Sharing
from deployments.rules import states
from deployments.secrets.issued_values import issue_instance_secrets
from dmsweb.accounts.services import create_user
from dmsweb.accounts.token.services import create_api_token
from node.actors.invocation import invoke
from tests.support.deployments import factories
from tests.support.deployments.secrets import SecretSite, create_vision_team, make_ensemble_with_secrets
from tests.support.rows import create_instance_row

pytestmark = pytest.mark.ci
EXEC = "/dms/node/allocation/exec"
REVEAL, NAME = f"{EXEC}/secret", "generated.shop.PASSWORD_ADMIN"


@dataclass
class App:
    instance: Allocation
    owner: Client

    def start(self) -> str:
        return issue_instance_secrets(self.instance)[NAME].data.decode()

    def show(self, client: Client | None = None, name: str = NAME, **headers: str):
        payload = {"EnsembleID": self.instance.deployment_id, "Name": name}
        return (client or self.owner).post(f"/api/v1{REVEAL}", payload, "application/json", headers=headers)

    def load_page(self, client: Client | None = None) -> str:
        response = (client or self.owner).get(f"/deployments/{self.instance.deployment_id}/", follow=True)
        assert response.status_code == 200
        return response.text

    def assert_denied(self, reason: str) -> None:
        response = self.show()
        assert response.status_code == 409 and reason in response.json()["detail"]


def log_in(user) -> Client:
    client = Client()
    client.force_login(user)
    return client


def deploy_app(place: SecretSite, text: str) -> App:
    deployment = Deployment.objects.get(pk=place.ask(place.alice, "new", Ensemble=text)["EnsembleID"])
    spec = parse_ensemble(text).require_ensemble().allocations["one"].document()
    instance = create_instance_row(deployment, place.node, "here.one", spec=spec)
    issue_instance_secrets(instance)
    return App(instance, log_in(place.alice.user))


@pytest.fixture
def app(place: SecretSite) -> App:
    return deploy_app(place, make_ensemble_with_secrets(NAME))


def test_each_reveal_is_audited_and_only_its_response_has_the_value(app: App, caplog) -> None:
    caplog.set_level(logging.DEBUG)
    value = app.start()
    for _ in range(2):
        assert app.show(idempotency_key="a-repeated-request-key").json() == {"Secret": value}
    entries = AuditEntry.objects.filter(path=REVEAL)
    assert [(entry.outcome, entry.request["Name"]) for entry in entries] == [("allowed", NAME)] * 2
    page = app.load_page()
    assert 'data-login="show"' in page
    assert value not in str(
        [page, caplog.text, *AuditEntry.objects.values(), *DeploymentEvent.objects.values()]
    )


def test_a_value_that_a_person_sets_is_never_shown(place: SecretSite, app: App) -> None:
    place.set(place.alice, NAME)
    app.assert_denied("a person has set")
    app.start()
    app.assert_denied("a person has set")
    page = app.load_page()
    assert "data-login=" not in page and "Not shown: a person" in page
    deploy_app(place, make_ensemble_with_secrets(NAME)).assert_denied("a person has set")


def test_a_value_without_a_recorded_origin_is_never_shown(place: SecretSite, app: App) -> None:
    sealed = Secret.objects.get().sealed
    Secret.objects.all().delete()
    Secret.objects.create(owner=place.alice, name=NAME, sealed=sealed)
    deploy_app(place, make_ensemble_with_secrets(NAME)).assert_denied("earlier release")


def test_a_value_is_shown_only_after_this_deployment_received_it(place: SecretSite, app: App) -> None:
    place.set(place.alice, NAME)
    app.start()
    place.ask(place.alice, "secret/delete", Name=NAME, Force=True)
    app.assert_denied("deleted")
    value = deploy_app(place, make_ensemble_with_secrets(NAME)).start()
    app.assert_denied("generated anew")
    AllocationSecrets.objects.filter(pk=app.instance.pk).delete()
    app.assert_denied("received it yet")
    assert app.start() == app.show().json()["Secret"] == value


def test_secrets_of_teams_registries_and_other_deployments_are_not_shown(place: SecretSite, app: App) -> None:
    create_vision_team(place, "deployer")
    place.set(place.bob, NAME, Team="lab/vision")
    place.set(place.alice, "KEY")
    other = deploy_app(place, make_ensemble_with_secrets("KEY", f"lab/vision/{NAME}"))
    assert {other.show(name=name).status_code for name in ("KEY", NAME, f"lab/vision/{NAME}")} == {409}
    execution = {"type": "docker", "image": "alpine", "registry_login": {"username": "a", "secret": NAME}}
    text = json.dumps(
        factories.make_ensemble({"one": factories.make_allocation(executor="docker", execution=execution)})
    )
    deploy_app(place, text).assert_denied("gets no generated secret")


def test_a_sleeping_app_shows_its_login_and_a_stopped_one_does_not(app: App) -> None:
    Deployment.objects.update(desired=states.Desired.STOP, status=states.COMPLETED)
    app.assert_denied("does not run")
    Deployment.objects.update(asleep_at=timezone.now())
    assert app.show().status_code == 200


def test_revealing_a_secret_requires_terminal_access_for_users(place: SecretSite, app: App) -> None:
    bob = log_in(place.bob.user)
    assert app.show(bob).status_code == 404
    Sharing.objects.create(deployment=app.instance.deployment, identity=place.bob, level="see")
    assert app.show(bob).status_code == 403 and 'id="logins"' not in app.load_page(bob)
    Sharing.objects.update(level="use")
    assert app.show(bob).status_code == 200
    assert app.show(log_in(create_user("olga", role="operator"))).status_code == 200


def test_revealing_a_secret_requires_terminal_access_for_tokens(place: SecretSite, app: App) -> None:
    for limits, status in (
        ({"capabilities": [EXEC], "deployment": app.instance.deployment_id}, 200),
        ({"capabilities": [EXEC], "deployment": place.deploy(place.alice, NAME).pk}, 404),
        ({"capabilities": ["/dms/node/deployment"]}, 403),
        ({"capabilities": [REVEAL]}, 403),
    ):
        token = create_api_token(place.alice.user, **limits)
        assert app.show(Client(), authorization=f"Bearer {token}").status_code == status, limits


def test_secret_is_never_revealed_to_or_from_another_site(place: SecretSite, app: App) -> None:
    payload = {"EnsembleID": app.instance.deployment_id, "Name": NAME}
    with pytest.raises(Refusal, match="signed message"):
        invoke(identity=place.admin, path=REVEAL, payload=payload, source="peer")
    Deployment.objects.update(site=place.bob.did)
    assert "gets no generated secret" in app.show(log_in(place.admin.user)).json()["detail"]
