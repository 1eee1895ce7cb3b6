"""Requests with an Idempotency-Key take effect once: in sequence, in parallel, and after a crash."""

from datetime import timedelta
from functools import partial

import pytest
from django.utils import timezone

from capabilities.models import AuditEntry
from capabilities.services import ensure_user_identity
from deployments import behaviors
from deployments.arrays import behaviors as array_behaviors
from deployments.models import Array, Deployment, ScheduleRun
from deployments.quotas.services import set_quota
from deployments.rules.states import FAILED
from deployments.submission import services
from node import retention
from node.actors.idempotency import RECOVERIES, KeyedInvocation
from node.models import IdempotentRequest
from tests.integration.fight import run_in_threads
from tests.support.deployments import factories
from tests.support.services import wait_for
from tests.support.web.rest import TASK, ApiClient

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases="__all__"), pytest.mark.postgresql]
NEW, NEW_TOKEN = "/dms/node/deployment/new", "/dms/token/new"
STOP, DELETE = "/dms/node/deployment/shutdown", "/dms/node/deployment/delete"
CANCEL_ARRAY, DELETE_ARRAY = "/dms/node/deployment/array/cancel", "/dms/node/deployment/array/delete"
CONTAINER = factories.make_allocation(
    executor="docker", execution={"type": "docker", "image": "dms.local/base:1"}
)
SUBMISSIONS = {
    NEW: (Deployment, {"Ensemble": TASK}),
    "/dms/node/deployment/run": (
        Deployment,
        {"Ensemble": factories.make_ensemble({"web": CONTAINER}), "Service": "web"},
    ),
    "/dms/node/deployment/array/new": (Array, {"Ensemble": TASK, "Indices": "1-3"}),
    "/dms/node/deployment/schedule/run": (ScheduleRun, {"ID": "nightly"}),
    "/dms/node/container/start": (Deployment, {"Image": "dms.local/base:1"}),
    "/dms/node/vm/start/custom": (
        Deployment,
        {
            "Execution": {
                "EngineSpec": {"Type": "vm", "Params": {"image": "/k/disk.raw"}},
            }
        },
    ),
}


class Crash(BaseException):
    """Passes all error handling, as the death of the process does."""


def post(api, path, key="key", **body):
    return api.client.post(f"/api/v1{path}", body, format="json", headers={"Idempotency-Key": key})


def read_problem(response):
    return response.status_code, response.json()["type"].rpartition(":")[2]


def expire_leases():
    IdempotentRequest.objects.update(leased_until=timezone.now())


def crash_at(owner, name, request):
    def crash(*arguments, **options):
        raise Crash

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, crash)
        with pytest.raises(Crash):
            pytest.fail(request().text)
    expire_leases()


@pytest.mark.parametrize(("path", "status"), [(NEW, 200), ("/deployments/", 201)])
def test_repeated_key_returns_the_first_response_and_a_different_body_is_refused(people, path, status):
    first, repeat = (post(ApiClient(people.bob), path, key, ensemble=TASK) for key in ("key", '"key"'))
    assert (repeat.status_code, repeat.json()) == (status, first.json())
    assert AuditEntry.objects.filter(path=NEW).count() == 1
    assert read_problem(post(ApiClient(people.bob), path, ensemble=TASK, name="b")) == (
        422,
        "idempotency_key_reused",
    )
    assert post(ApiClient(people.bob, capabilities=[NEW]), path, ensemble=TASK).status_code == 422
    assert Deployment.objects.count() == 1
    assert post(ApiClient(people.alice), path, ensemble=TASK).status_code == status
    assert Deployment.objects.count() == 2


def test_refusal_leaves_the_key_unused(people):
    bob = ApiClient(people.bob)
    assert post(bob, NEW, Ensemble={"allocations": 1}).status_code == 422
    assert post(bob, NEW, Ensemble=TASK).status_code == 200
    for malformed in ("", '"', "k" * 256, "ä"):
        assert read_problem(post(bob, NEW, malformed, Ensemble=TASK)) == (400, "invalid_request")


@pytest.mark.parametrize("path", sorted(set(RECOVERIES) - {STOP, DELETE, DELETE_ARRAY}))
def test_retry_returns_the_resource_created_by_a_crashed_request(people, path):
    alice, (model, body) = ApiClient(people.alice), SUBMISSIONS[path]
    alice("post", "dms/node/deployment/schedule/set", Ensemble=TASK, When="@daily", Name="nightly")
    request = partial(post, alice, path, **body)
    crash_at(KeyedInvocation, "_seal_response", request)
    recovered = request()
    assert (recovered.status_code, recovered.json()) == (200, request().json())
    assert model.objects.count() == 1
    assert (Array if model is Array else Deployment).objects.get().pk in recovered.text


def test_repeat_creates_the_work_whose_transaction_crashed(people):
    request = partial(post, ApiClient(people.bob), NEW, Ensemble=TASK)
    crash_at(services, "broadcast_deployment_change", request)
    assert not Deployment.objects.exists()
    assert request().json()["EnsembleID"] == Deployment.objects.get().pk


@pytest.mark.parametrize(
    "crash_point", [(behaviors, "set_grace_period"), (KeyedInvocation, "_seal_response")]
)
def test_repeat_finishes_a_crashed_stop(people, crash_point):
    bob = ApiClient(people.bob)
    request = partial(post, bob, STOP, "stop", ID=post(bob, NEW, Ensemble=TASK).json()["EnsembleID"])
    crash_at(*crash_point, request)
    assert request().json()["OK"]
    assert Deployment.objects.get().desired == "stop"


def test_repeat_of_a_crashed_delete_spares_another_deployment_of_that_name(people):
    bob = ApiClient(people.bob)
    for key in ("older", "newer"):
        post(bob, NEW, key, Ensemble=TASK, Name="train")
        Deployment.objects.update(status=FAILED)
    request = partial(post, bob, DELETE, ID="train")
    crash_at(KeyedInvocation, "_seal_response", request)
    assert request().json()["OK"]
    assert bob("get", "deployments/").json()["total"] == 1


def test_repeats_finish_a_crashed_cancel_and_delete_of_an_array(people):
    bob = ApiClient(people.bob)
    post(bob, "/dms/node/deployment/array/new", Ensemble=TASK, Indices="1-3", Name="sweep")
    cancel = partial(post, bob, CANCEL_ARRAY, "cancel", ID="sweep")
    crash_at(array_behaviors, "cancel_array", cancel)
    assert cancel().status_code == 200
    assert Array.objects.get().stopping
    Array.objects.update(state="cancelled", ended_at=timezone.now())
    delete = partial(post, bob, DELETE_ARRAY, "delete", ID="sweep")
    crash_at(KeyedInvocation, "_seal_response", delete)
    assert read_problem(delete()) == (404, "already_deleted")


def test_non_idempotent_change_is_not_rerun_after_a_crash(people):
    request = partial(post, ApiClient(people.bob), NEW_TOKEN, Name="ci")
    crash_at(KeyedInvocation, "_seal_response", request)
    assert read_problem(request()) == (409, "outcome_unknown")


@pytest.mark.parametrize("quota", [None, 1])
def test_slow_request_gets_409_after_a_retry_took_over_its_key(people, monkeypatch, quota):
    if quota:
        set_quota(ensure_user_identity(people.bob), {"deployments": quota})
    request = partial(post, ApiClient(people.bob), NEW, Ensemble=TASK)

    def submit_late(**options):
        monkeypatch.setattr(behaviors, "submit_deployment", services.submit_deployment)
        expire_leases()
        assert request().status_code == 200
        return services.submit_deployment(**options)

    monkeypatch.setattr(behaviors, "submit_deployment", submit_late)
    assert read_problem(request()) == (409, "request_in_progress")
    assert request().json()["EnsembleID"] == Deployment.objects.get().pk


@pytest.mark.parametrize("path", [NEW_TOKEN, "/tokens/"])
def test_stored_secret_is_encrypted_and_kept_from_weaker_tokens(people, path):
    bob = ApiClient(people.bob)
    first = post(bob, path, name="ci").json()
    assert post(bob, path, name="ci").json() == first
    secret = first.get("Token") or first["token"]
    assert secret.encode() not in bytes(IdempotentRequest.objects.get().sealed_response)
    assert post(ApiClient(people.bob, capabilities=[NEW_TOKEN]), path, name="ci").status_code == 422
    assert post(ApiClient(people.bob, capabilities=[NEW]), path, name="ci").status_code == 403


def test_retention_frees_a_key_after_a_day(people):
    for hours, deployments in ((0, 1), (23, 1), (25, 2)):
        for rule in retention.RULES:
            if rule.model == "node.IdempotentRequest":
                rule.sweep(timezone.now() + timedelta(hours=hours))
        post(ApiClient(people.bob), NEW, Ensemble=TASK)
        assert Deployment.objects.count() == deployments


@pytest.mark.django_db(databases="__all__", transaction=True)
def test_parallel_repeats_create_one_deployment(people):
    def submit(api, key):
        return wait_for(lambda: post(api, NEW, key, Ensemble=TASK).json().get("EnsembleID"), timeout_s=60)

    programs = [ApiClient(people.bob) for _ in range(6)]
    for key in "abc":
        assert len(set(run_in_threads([partial(submit, api, key) for api in programs]))) == 1
    assert Deployment.objects.count() == 3
