"""New work with a missing external volume or an unknown key is refused. Work that the site has stored goes on."""

import json

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.compose.translation import translate_compose
from deployments.models import Deployment, Schedule
from deployments.schedules.checks import build_run_submission
from deployments.submission.services import submit_deployment
from deployments.submission.submitted_file import parse_submitted_file
from dmsweb.setup.upgraded import SIGNS
from node.models import Volume
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene
from tests.support.deployments.updates import run_until_settled

pytestmark = pytest.mark.ci
NEW_WORK = [
    ("new", {}),
    ("plan", {}),
    ("update/plan", {}),
    ("schedule/set", {"When": "0 3 * * *"}),
    ("run", {"Service": "web"}),
]
COMPOSE = """
name: shop
services:
  web: {image: "web:1", cpus: 0.1, mem_limit: 32m, volumes: ["%s:/data"]}
volumes: {local: , orders: {external: true}}
"""


def translate_project(mounted: str = "orders") -> str:
    text = translate_compose(COMPOSE % mounted).text
    assert text
    return text


def write_misspelt_ensemble() -> str:
    execution = {"type": "docker", "image": "web:1", "command": ["serve"]}
    web = factories.make_allocation("service", executor="docker", execution=execution)
    return json.dumps(factories.make_ensemble({"web": web}) | {"metadata": {"name": "shop"}})


@pytest.mark.parametrize(("behavior", "fields"), NEW_WORK)
def test_new_work_with_wrong_input_is_refused(scene: Scene, behavior: str, fields: dict[str, str]) -> None:
    with pytest.raises(Refusal, match="external volume orders does not exist"):
        scene.ask(behavior, Ensemble=translate_project(), **fields)
    with pytest.raises(Refusal, match="unknown key `command`"):
        scene.ask(behavior, Ensemble=write_misspelt_ensemble(), **fields)
    assert not (Deployment.objects.exists() or Schedule.objects.exists())


def test_update_needs_an_external_volume_of_the_deployments_owner(scene: Scene) -> None:
    scene.ask("new", Ensemble=translate_project("local"))
    run_until_settled(deployment := Deployment.objects.get())
    Volume.objects.create(node=scene.node, owner=scene.bob, folder="bob", name="orders")
    volume = Volume.objects.create(node=scene.node, owner=deployment.owner, folder="own", name="order")
    assert (
        "did you mean order?" in scene.refusal("update", EnsembleID="shop", Ensemble=translate_project()).hint
    )
    Volume.objects.filter(pk=volume.pk).update(name="orders")
    assert scene.ask("update", EnsembleID="shop", Ensemble=translate_project())["Changed"]


def test_stored_deployment_with_an_unknown_key_keeps_working(scene: Scene) -> None:
    stored = parse_submitted_file(write_misspelt_ensemble(), stored=True)
    deployment = submit_deployment(owner=scene.alice, node=scene.node, ensemble=stored, now=timezone.now())
    run_until_settled(deployment)
    first = deployment.instances.get(status="running")
    assert list(SIGNS["unknown_keys"](timezone.now())) == ["shop"]

    scene.ask("update/scale", scene.alice, ID="shop", Replicas={"web": 2})
    run_until_settled(deployment)
    assert first in deployment.instances.filter(status="running")
    assert scene.ask("update/rollback", scene.alice, ID="shop", To=1)["Changed"]
    run_until_settled(deployment)
    assert scene.ask("run", scene.alice, ID="shop", Service="web")["EnsembleID"]


def test_stored_schedule_with_wrong_input_still_runs(scene: Scene) -> None:
    scene.ask("schedule/set", Ensemble=translate_project("local"), When="0 3 * * *")
    schedule = Schedule.objects.get()
    web = schedule.ensemble["V1"]["allocations"]["web"]
    web["execution"]["params"]["command"] = ["serve"]
    web["volume"][0] |= {"src": "orders", "formerly": []}
    schedule.save()
    assert len(list(SIGNS["missing_external_volumes"](timezone.now()))) == 1
    submitted = build_run_submission(schedule).given
    assert submit_deployment(
        owner=schedule.owner, node=scene.node, ensemble=submitted, now=timezone.now(), series="schedule"
    )
