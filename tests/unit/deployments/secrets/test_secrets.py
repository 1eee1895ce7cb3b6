"""Secrets of people and teams: who may set, see and use them, and that nothing answers with a value."""

import json
from typing import Any

import pytest

from capabilities.models import AuditEntry, Identity
from capabilities.rules.refusal import Refusal
from deployments.models import Array, Deployment, Secret
from deployments.rules import states
from deployments.secrets.behaviors import KEPT_COUNT
from deployments.secrets.rules.registries import format_login_secret_name, parse_image_registry
from deployments.secrets.services import (
    find_last_attempt_secrets,
    load_secret_masks,
    load_secret_values,
    record_secrets_for_masking,
)
from tests.support.deployments.secrets import (
    VALUE,
    SecretSite,
    create_vision_team,
    make_ensemble_with_secrets,
)
from tests.support.rows import create_instance_row

pytestmark = pytest.mark.ci


def test_secret_value_is_used_but_never_returned(place: SecretSite) -> None:
    first = place.set(place.alice, "KEY")
    assert (first["Name"], first["New"], first["UsedBy"]) == ("KEY", True, [])
    deployment = place.deploy(place.alice, "KEY")
    again = place.set(place.alice, "KEY", VALUE + "2")
    assert (again["New"], [one["ID"] for one in again["UsedBy"]]) == (False, [deployment.pk])
    listed = place.ask(place.alice, "secret/list")
    assert [(one["Name"], one["OwnerName"]) for one in listed["Secrets"]] == [("KEY", "alice")]
    assert place.ask(place.bob, "secret/list")["Total"] == 0
    with pytest.raises(Refusal, match="KEY is used by") as caught:
        place.ask(place.alice, "secret/delete", Name="KEY")
    assert "--force" in caught.value.hint
    assert place.ask(place.alice, "secret/delete", Name="KEY", Force=True)["UsedBy"]
    said = json.dumps([first, again, listed, place.ask(place.alice, "info", ID=deployment.pk)], default=str)
    audited = json.dumps(list(AuditEntry.objects.values("request", "changes", "reason")), default=str)
    assert "secret/set" in str(list(AuditEntry.objects.values_list("path", flat=True)))
    assert VALUE not in said + audited + repr(load_secret_values)
    assert "KEY" in audited


def test_numbered_secret_never_changes_a_value_that_other_work_uses(place: SecretSite) -> None:
    def store(value: str) -> str:
        return place.ask(place.alice, "secret/set", Name="run.KEY", Secret=value, Numbered=True)["Name"]

    assert [store(value) for value in ("first", "second", "first")] == ["run.KEY.1", "run.KEY.2", "run.KEY.1"]
    place.deploy(place.alice, "run.KEY.1")
    newest = {store(f"value {number}") for number in range(KEPT_COUNT)}
    assert set(Secret.objects.values_list("name", flat=True)) == {"run.KEY.1", *newest}
    assert load_secret_values(place.alice, ["run.KEY.1"])["run.KEY.1"].data == b"first"


def test_a_missing_secret_is_refused_with_the_nearest_name_and_the_command(place: SecretSite) -> None:
    place.set(place.alice, "API_KEY")
    for verb in ("new", "plan"):
        with pytest.raises(Refusal) as caught:
            place.ask(place.alice, verb, Ensemble=make_ensemble_with_secrets("API_KEI"))
        assert caught.value.code == "secrets_missing"
        assert caught.value.reasons[0].path == "allocations.one"
        assert "did you mean API_KEY?" in caught.value.hint.replace("`", "")
        assert "secrets set API_KEI" in caught.value.hint
    assert not Deployment.objects.exists()
    place.ask(place.alice, "secret/set", Name="BINARY", SecretBase64="AP8A/w==")
    with pytest.raises(Refusal, match="BINARY is no text"):
        place.deploy(place.alice, "BINARY")


@pytest.mark.parametrize(
    ("payload", "said"),
    [
        ({"Name": "a b", "Secret": "x"}, "no name of a secret"),
        ({"Name": "A"}, "the value is empty"),
        ({"Name": "A", "Secret": "pin"}, "too short to be masked"),
        ({"Name": "A", "Secret": "a\nb\n  c  \n"}, "too short to be masked"),
        ({"Name": "A", "Secret": "x" * 70_000}, "at most 65536 bytes"),
        ({"Name": "A", "SecretBase64": "?"}, "not base64"),
        ({"Name": "A", "Secret": "x", "Team": "no/team"}, "team"),
    ],
)
def test_bad_secrets_are_refused(place: SecretSite, payload: dict[str, Any], said: str) -> None:
    with pytest.raises(Refusal, match=said):
        place.ask(place.alice, "secret/set", **payload)
    assert not Secret.objects.exists()


def test_team_secret_is_shared_and_an_own_secret_takes_precedence(place: SecretSite) -> None:
    create_vision_team(place, "deployer")
    assert place.set(place.alice, "KEY", "of the team", Team="lab/vision")["Name"] == "lab/vision/KEY"
    place.deploy(place.bob, "KEY", "lab/vision/KEY")
    assert load_secret_values(place.bob, ["KEY"])["KEY"].data == b"of the team"
    place.set(place.bob, "KEY", "of bob")
    found = load_secret_values(place.bob, ["KEY", "lab/vision/KEY"])
    assert (found["KEY"].data, found["lab/vision/KEY"].data) == (b"of bob", b"of the team")
    (item,) = place.ask(place.alice, "secret/list")["Secrets"]
    # The deployment is bob's own: alice learns nothing about it.
    assert (item["Team"], item["UsedBy"]) == ("lab/vision", [])
    with pytest.raises(Refusal, match="used by 1 of other people"):
        place.ask(place.alice, "secret/delete", Name="KEY", Team="lab/vision")


def test_user_who_may_not_deploy_for_a_team_cannot_use_its_secrets(place: SecretSite) -> None:
    create_vision_team(place, "viewer")
    place.set(place.alice, "KEY", Team="lab/vision")
    for name in ("KEY", "lab/vision/KEY"):
        with pytest.raises(Refusal, match="there is no secret"):
            place.deploy(place.bob, name)
    with pytest.raises(Refusal, match="may not invoke"):
        place.set(place.bob, "KEY", Team="lab/vision")


def test_the_log_hides_the_values_of_all_attempts(place: SecretSite) -> None:
    place.set(place.alice, "KEY", "first-value")
    deployment = place.deploy(place.alice, "KEY")
    spec = deployment.ensemble["V1"]["allocations"]["one"]
    row = create_instance_row(deployment, place.node, "here.one", spec=spec)
    assert load_secret_masks(row).pairs == ()
    record_secrets_for_masking(row, load_secret_values(place.alice, ["KEY"]))
    place.set(place.alice, "KEY", "second-value")
    record_secrets_for_masking(row, load_secret_values(place.alice, ["KEY"]))
    assert load_secret_masks(row).mask_text("first-value second-value") == "*** ***"
    before = find_last_attempt_secrets(row, {"KEY"})
    assert before is not None and before["KEY"].data == b"second-value"
    assert find_last_attempt_secrets(row, {"KEY", "OTHER"}) is None
    assert deployment.status in states.UNFINISHED


def test_restart_names_the_service_without_its_ensemble_node(place: SecretSite) -> None:
    place.set(place.alice, "KEY")
    deployment = place.deploy(place.alice, "KEY")
    spec = deployment.ensemble["V1"]["allocations"]["one"]
    create_instance_row(deployment, place.node, "here.one", spec=spec, status="running")
    response = place.set(place.alice, "KEY", "second-value", Restart=True)
    assert [entry["Name"] for entry in response["Restarts"]] == [f"{deployment.name}: one"]
    [released_entry] = response["Restarted"] + response["NotRestarted"]
    assert released_entry.startswith(f"{deployment.name}: here.one")


def used_by(place: SecretSite, who: Identity) -> dict[str, list[tuple[str, str]]]:
    listed = place.ask(who, "secret/list")["Secrets"]
    return {item["Name"]: [(one["Kind"], one["Name"]) for one in item["UsedBy"]] for item in listed}


def test_schedules_and_arrays_use_a_secret_before_they_have_a_deployment(
    place: SecretSite, client: Any
) -> None:
    place.set(place.alice, "KEY")
    schedule = place.ask(
        place.alice, "schedule/set", Ensemble=make_ensemble_with_secrets("KEY"), When="@daily", Name="nightly"
    )
    array = place.ask(
        place.alice, "array/new", Ensemble=make_ensemble_with_secrets("KEY"), Indices="0-1", Name="sweep"
    )
    assert not Deployment.objects.exists()
    assert used_by(place, place.alice) == {"KEY": [("schedule", "nightly"), ("array", "sweep")]}
    assert place.set(place.alice, "KEY", Restart=True)["Restarted"] == []
    with pytest.raises(Refusal, match=r"KEY is used by the schedule nightly .* the array sweep"):
        place.ask(place.alice, "secret/delete", Name="KEY")
    client.force_login(place.alice.user)
    page = client.get("/secrets/").content.decode()
    assert f'the schedule <a href="/schedules/{schedule["Schedule"]["ID"]}/">' in page
    assert f'the array <a href="/deployments/arrays/{array["Array"]["ID"]}/">' in page
    assert "It is used by the schedule nightly, the array sweep." in page
    Array.objects.update(state=states.ArrayState.CANCELLED)
    place.ask(place.alice, "schedule/delete", ID="nightly")
    assert place.ask(place.alice, "secret/delete", Name="KEY")["UsedBy"] == []


def test_scheduled_command_uses_its_own_service_and_registry_secrets(place: SecretSite) -> None:
    login = format_login_secret_name(parse_image_registry("alpine"))
    for name in ("KEY", "OWN", "OTHER"):
        place.set(place.alice, name)
    deployment = place.deploy(place.alice, "KEY")
    command = {"ID": deployment.pk, "Service": "one", "Environment": ["A=${secret:OWN}"]}
    place.ask(place.alice, "schedule/set", OneOff=command, When="@daily", Name="dump")
    Deployment.objects.update(status="Completed")
    dump = [("schedule", "dump")]
    assert used_by(place, place.alice) == {"KEY": dump, "OWN": dump, "OTHER": []}
    place.set(place.alice, login, "alice:password")
    assert used_by(place, place.alice)[login] == dump


def test_private_schedule_of_another_member_blocks_deletion_without_being_named(place: SecretSite) -> None:
    create_vision_team(place, "deployer")
    place.set(place.alice, "KEY", Team="lab/vision")
    place.ask(
        place.bob, "schedule/set", Ensemble=make_ensemble_with_secrets("KEY"), When="@daily", Name="private"
    )
    assert used_by(place, place.alice) == {"KEY": []}
    with pytest.raises(Refusal, match="used by 1 of other people"):
        place.ask(place.alice, "secret/delete", Name="KEY", Team="lab/vision")
