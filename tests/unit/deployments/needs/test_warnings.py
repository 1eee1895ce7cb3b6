"""Commands name the waiting work from which they take something. The containers are played."""

import json
from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from capabilities.services import authorize
from deployments.messages import After
from deployments.models import Dataset, Deployment, Schedule
from deployments.needs import checks
from deployments.needs.commands import AT_RISK, DATA_AT_RISK
from deployments.needs.previews import preview_leaving, preview_site_end
from deployments.needs.watch import start_needs_watch
from deployments.schedules.clock import advance_schedule
from deployments.secrets.rules.registries import format_login_secret_name
from node.actors.impact import UNKNOWN
from node.models import KeptContainer, Onboarding, Volume
from tests.support.deployments import factories
from tests.support.deployments.behaviors import site
from tests.support.deployments.idle_time import fall_asleep
from tests.support.deployments.notebooks import make_notebook, start_notebook, unmeasured
from tests.support.deployments.updates import make_service, make_service_ensemble, run_until_settled
from tests.support.deployments.warnings import collect_warnings, decline_command

__all__ = ["site", "unmeasured"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db]
SLEEPER = "the sleeping deployment lab of alice: "


def keep_container(deployment):
    instance = deployment.allocations.get()
    KeptContainer.objects.create(
        node=instance.node,
        allocation_id=instance.pk,
        owner=deployment.owner,
        deployment_id=deployment.pk,
        size_bytes=1,
        measured_at=timezone.now(),
    )
    return deployment


def schedule(site, allocation, **fields):
    ensemble = make_service_ensemble(job=allocation | {"type": "task"})
    site.ask(site.alice, "schedule/set", When="@daily", Name="nightly", Ensemble=ensemble, **fields)


def test_commands_warn_about_a_sleeping_deployment_and_change_nothing_if_declined(
    site, django_capture_on_commit_callbacks
):
    collect_warnings(site.admin, "allowance/give", Allowance="privileged", For=["alice"])
    site.ask(site.alice, "secret/set", Name="KEY", Secret="a value")
    lab = make_service(cores=1.5)
    lab["execution"] |= {"privileged": True, "environment": ["KEY=${secret:KEY}"]}
    keep_container(fall_asleep(start_notebook(site, make_notebook(lab=lab))))
    commands = [
        (site.admin, "user/disable", {"Name": "alice"}, "is closed"),
        (site.admin, "user/role", {"Name": "alice", "Role": "viewer"}, "deployment/start"),
        (site.admin, "node/quota/set", {"Identity": "alice", "Cores": 1}, "core"),
        (site.admin, "node/cost/budget/set", {"For": "alice", "Amount": "0 EUR"}, "budget"),
        (site.admin, "allowance/withdraw", {"Allowance": "privileged", "For": ["alice"]}, "privileged"),
        (site.admin, "node/drain", {}, "drain"),
        (site.admin, "node/onboarding/offboard", {}, "lab wrote outside volumes is deleted"),
        (site.alice, "node/deployment/secret/delete", {"Name": "KEY", "Force": True}, "KEY"),
    ]
    for caller, path, payload, loss in commands:
        with django_capture_on_commit_callbacks() as effects:
            warning = decline_command(caller, path, **payload)
        assert warning.startswith(SLEEPER) and loss in warning, path
        assert decline_command(caller, path, **payload) == warning
        assert not [effect for effect in effects if "workers.tasks" in repr(effect)]
    with pytest.raises(Refusal, match="is used by"):
        collect_warnings(site.alice, "node/deployment/secret/delete", Name="KEY")
    assert "lab wrote outside volumes is deleted" in preview_leaving(site.node)[0]
    assert preview_site_end(purge=True) == [f"{SLEEPER}it is deleted with what it wrote outside volumes"]
    assert Onboarding.objects.exists() and KeptContainer.objects.exists()


def refuse_to_ask(caller, path, **payload):
    with pytest.raises(Refusal) as raised:
        collect_warnings(caller, path, ask_first=True, **payload)
    return raised.value.to_problem()


def test_refusal_says_whether_data_would_be_deleted(site):
    sleeper = fall_asleep(start_notebook(site))
    assert not refuse_to_ask(site.admin, "node/onboarding/offboard")["DeletesData"]
    assert preview_leaving(site.node) and not preview_leaving(site.node, data_only=True)
    keep_container(sleeper)
    assert refuse_to_ask(site.admin, "node/onboarding/offboard")["DeletesData"]
    assert preview_leaving(site.node, data_only=True)


def test_each_behavior_that_can_delete_data_needs_confirmation_or_is_called_delete():
    losses = {checks.find_container_needs, checks.find_results_needs, checks.find_volume_needs}
    for path, finders in AT_RISK.items():
        assert path.endswith("/delete") or losses.intersection(finders) <= set(DATA_AT_RISK.get(path, ())), (
            path
        )


def test_replacement_asks_before_an_unchanged_service_loses_its_files(site):
    request = {"Name": "shop", "Ensemble": make_service_ensemble(web=make_service())}
    run_until_settled(Deployment.objects.get(pk=site.ask(site.alice, "new", **request)["EnsembleID"]))
    problem = refuse_to_ask(site.alice, "node/deployment/new", Replace=True, **request)
    assert problem["DeletesData"] and "web wrote outside volumes" in problem["detail"]
    request["Ensemble"]["allocations"]["web"]["execution"]["cmd"] = ["sleep", "2"]
    collect_warnings(site.alice, "node/deployment/new", ask_first=True, Replace=True, **request)
    assert Deployment.objects.count() == 2


def test_only_new_losses_are_reported(site):
    fall_asleep(start_notebook(site))
    schedule(site, make_service())
    assert start_needs_watch(list({finder for row in AT_RISK.values() for finder in row}), site.admin)() == []
    assert collect_warnings(site.admin, "user/disable", ask_first=True, Name="bob") == []
    assert len(collect_warnings(site.admin, "node/quota/set", Identity="alice", Cores=1)) == 1
    assert collect_warnings(site.admin, "node/quota/set", ask_first=True, Identity="alice", Cores=1.25) == []


def test_declined_role_leaves_no_cached_token(site):
    schedule(site, make_service())
    decline_command(site.admin, "user/role", Name="alice", Role="viewer")
    collect_warnings(site.admin, "user/role", Name="alice", Role="operator")
    assert authorize(site.alice, "/dms/node/deployment/new").allowed


def test_smaller_offer_affects_only_work_without_another_machine(site):
    fall_asleep(start_notebook(site))
    schedule(site, make_service(cores=1.5))
    factories.make_node()
    recheck = start_needs_watch(AT_RISK["/dms/node/onboarding/onboard"], site.admin)
    Onboarding.objects.filter(node=site.node).update(cpu_centicores=100)
    assert [warning.startswith(SLEEPER) for warning in recheck()] == [True]
    Onboarding.objects.update(cpu_centicores=100)
    assert recheck()[0].startswith("the schedule nightly of alice")


def test_service_outside_its_hours_appears_once_in_the_warnings(site):
    deployment = start_notebook(site, make_notebook() | {"hours": "mon-sun 08:00-18:00"})
    advance_schedule(Schedule.objects.get().pk, timezone.now().replace(hour=20) + timedelta(days=1))
    run_until_settled(deployment)
    assert collect_warnings(site.admin, "user/disable", Name="alice") == [
        "the paused deployment lab of alice: the account of alice is closed"
    ]


def test_offboarding_warns_about_evicted_work(site):
    deployment = start_notebook(site)
    collect_warnings(site.admin, "node/drain", NoticeSeconds=0)
    run_until_settled(deployment)
    assert "waiting deployment lab of alice" in decline_command(site.admin, "node/onboarding/offboard")


def test_leaving_a_team_warns_about_losing_its_registry_login(site):
    collect_warnings(site.admin, "organisation/new", Name="uni")
    collect_warnings(site.admin, "team/new", Name="uni/ml")
    collect_warnings(site.admin, "organisation/member", Organisation="uni", User="alice", Level="member")
    collect_warnings(site.admin, "team/member", Team="uni/ml", User="alice", Role="deployer")
    site.ask(
        site.admin,
        "secret/set",
        Name=format_login_secret_name("docker.io"),
        Secret="user:password",
        Team="uni/ml",
    )
    schedule(site, make_service())
    assert "docker.io" in decline_command(site.admin, "team/member", Team="uni/ml", User="alice", Role="")
    assert "schedule nightly" in decline_command(site.admin, "team/remove", Name="uni/ml")


def test_work_of_others_is_only_counted(site):
    dataset = Dataset.objects.create(owner=site.bob, name="scans", for_site=True)
    dataset.versions.create(number=1, state="ready", digest="a" * 64, size_bytes=1)
    reader = make_service()
    reader["execution"]["files"] = [{"path": "/data", "dataset": "scans"}]
    schedule(site, reader)
    namesake = Dataset.objects.create(owner=site.admin, name="scans", for_site=True)
    namesake.versions.create(number=1, state="ready", digest="b" * 64, size_bytes=1)
    assert "schedule nightly" in decline_command(site.admin, "node/volume/dataset/withdraw", Name="bob/scans")
    assert collect_warnings(site.bob, "node/volume/dataset/withdraw", Name="scans") == [
        "this affects 1 of the deployments, schedules and arrays that you may not see"
    ]


def stop_deployment(site, deployment):
    site.ask(site.alice, "shutdown", ID=deployment.pk)
    run_until_settled(deployment)
    return deployment


def test_stopped_service_keeps_its_secret_until_it_is_replaced(site, client):
    site.ask(site.alice, "secret/set", Name="KEY", Secret="a value")
    lab = make_service()
    lab["execution"]["environment"] = ["KEY=${secret:KEY}"]
    deployment = stop_deployment(site, start_notebook(site, make_notebook(lab=lab)))
    [secret] = site.ask(site.alice, "secret/list")["Secrets"]
    assert [(user["ID"], user["Stopped"]) for user in secret["UsedBy"]] == [(deployment.pk, True)]
    with pytest.raises(Refusal, match="KEY is used by the stopped deployment lab"):
        site.ask(site.alice, "secret/delete", Name="KEY")
    client.force_login(site.alice.user)
    assert "It is used by lab (stopped)." in client.get(reverse("secrets")).text
    start_notebook(site)
    assert site.ask(site.alice, "secret/delete", Name="KEY")["UsedBy"] == []


def test_stopped_service_is_named_before_its_dataset_is_withdrawn(site, client):
    dataset = Dataset.objects.create(owner=site.alice, name="scans")
    dataset.versions.create(number=1, state="ready", digest="a" * 64, size_bytes=1)
    reader = make_service()
    reader["execution"]["files"] = [{"path": "/data", "dataset": "scans"}]
    stop_deployment(site, start_notebook(site, make_notebook(lab=reader)))
    stopped = "the stopped deployment lab of alice"
    assert stopped in decline_command(site.alice, "node/volume/dataset/withdraw", Name="scans")
    client.force_login(site.alice.user)
    assert f"the next start of {stopped}." in client.get(reverse("datasets")).text


def test_deleting_an_unnamed_volume_warns_about_its_sleeping_deployment(site):
    deployment = fall_asleep(start_notebook(site))
    origin = {"deployment_name": "lab", "deployment_key": deployment.pk, "allocation_name": "lab"}
    Volume.objects.create(
        node=site.node, owner=site.alice, folder="f", name="v1", destination="/db", **origin
    )
    assert (
        decline_command(site.alice, "node/volume/delete", Name="v1")
        == f"{SLEEPER}it loses the volume at /db of lab"
    )


def test_stopping_a_predecessor_warns_about_jobs_that_need_its_success(site):
    job = factories.make_ensemble({"job": factories.make_allocation()})
    first = start_notebook(site, job, name="prepare")
    for name, any_end in (("train", False), ("clean", True)):
        factories.submit_ensemble(
            site.node, site.alice, job, name=name, after=[After(name=first.pk, any_end=any_end)]
        )
    assert collect_warnings(site.alice, "node/deployment/shutdown", ID=first.pk) == [
        "the waiting deployment train of alice: it waits for prepare, which is stopped"
    ]


def test_stopping_or_deleting_a_deployment_warns_about_its_scheduled_command(site):
    shop = start_notebook(
        site, make_service_ensemble(db=make_service(), web=make_service(depends_on=["db"])), name="shop"
    )
    command = {"ID": "shop", "Service": "web", "Command": ["tidy"]}
    site.ask(site.alice, "schedule/set", When="@daily", Name="tidy", OneOff=command)
    assert "depends on db of shop" in collect_warnings(site.alice, "node/deployment/shutdown", ID="shop")[0]
    run_until_settled(shop)
    assert "schedule tidy" in decline_command(site.alice, "node/deployment/delete", ID="shop")


def test_prune_and_delete_name_kept_containers(site):
    deployment = start_notebook(site)
    site.ask(site.alice, "shutdown", ID="lab")
    run_until_settled(keep_container(deployment))
    assert "stopped deployment lab" in decline_command(site.alice, "node/deployment/prune", All=True)
    assert site.ask(site.alice, "delete", ID="lab")["KeptContainers"] == ["lab"]


def test_unreadable_work_does_not_block_a_command(site):
    schedule(site, make_service())
    Schedule.objects.update(ensemble={"allocations": 7})
    assert collect_warnings(site.admin, "user/disable", Name="alice") == [UNKNOWN]


def test_rest_and_dashboard_warn_and_continue(site, client):
    schedule(site, make_service())
    client.force_login(site.admin.user)

    def disable(**headers):
        return client.post("/api/v1/dms/user/disable", {"Name": "alice"}, "application/json", headers=headers)

    assert [disable(dms_confirm=wish).status_code for wish in ("aks", "ask")] == [400, 409]
    response, expected = disable(), ["the schedule nightly of alice: the account of alice is closed"]
    assert response.json()["AffectedWork"] == json.loads(response["DMS-Affected-Work"]) == expected
    Schedule.objects.update(name="<b>")
    page = client.post(reverse("node-offboard", args=[site.node.pk]), follow=True)
    assert "The schedule &lt;b&gt; of alice" in page.text and not Onboarding.objects.exists()
