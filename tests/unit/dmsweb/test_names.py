"""A name means the caller's own, whatever others share with them or call theirs."""

from functools import partial

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.models import Deployment, VmImage
from deployments.selectors import deployment_get, get_allocation
from dmsweb.accounts.services import create_user
from dmsweb.accounts.token.services import create_api_token
from node.actors import invocation
from node.models import Volume
from tests.support.rows import create_instance_row

pytestmark = pytest.mark.ci

SUM = "sha256:" + "0" * 64


def ask(identity, path, **payload):
    return invocation.invoke(
        identity=identity, path=f"/dms/node/{path}", payload=payload, source="rest"
    ).wire()


@pytest.fixture
def make(people):
    """Return a function that stores a deployment with one allocation `a`, shared with bob unless it is his."""

    def made(owner, name, status="Running"):
        row = people.deploy(owner)
        Deployment.objects.filter(pk=row.pk).update(name=name, status=status)
        create_instance_row(
            row,
            people.node,
            "n.a",
            status="running" if status == "Running" else "completed",
            execution_id=row.pk[:20],
        )
        if owner != "bob":
            ask(row.owner, "deployment/share", ID=row.pk, With="bob", Level="manage")
        return row

    return made


@pytest.fixture
def meant(people):
    """Return a function that says which deployment a key means for bob."""
    return lambda key: deployment_get(people.identity("bob"), key)


@pytest.mark.parametrize("status", ["Running", "Completed"])
def test_name_resolves_to_own_deployment_before_a_shared_one(make, meant, status):
    own, other = make("bob", "reports", status), make("charlie", "reports")
    assert meant("reports") == meant("bob/reports") == own
    assert meant("charlie/reports") == meant(f"{other.owner.did}/reports") == meant(other.pk[:8]) == other


def test_name_resolves_to_own_deployment_for_an_administrator_too(people, make):
    own, _ = make("alice", "reports", "Completed"), make("charlie", "reports")
    assert deployment_get(people.identity("alice"), "reports") == own


def test_ambiguous_name_of_other_owners_is_refused_with_the_choices(make, meant):
    only = make("charlie", "reports", "Completed")
    assert meant("reports") == only
    make("alice", "reports")
    with pytest.raises(Refusal, match="called reports: alice/reports, charlie/reports") as refused:
        meant("reports")
    assert refused.value.status == 409


def test_shared_deployment_name_does_not_shadow_an_owner_or_id(make, meant):
    own = make("bob", "web")
    make("charlie", own.pk[:8])
    make("charlie", "alice/reports")
    assert meant(own.pk[:8]) == own
    with pytest.raises(Refusal, match="not found"):
        meant("alice/reports")
    assert make("alice", "reports") == meant("alice/reports")


def test_an_own_name_may_look_like_an_id_or_an_owner(make, meant):
    other = make("charlie", "reports")
    assert make("bob", other.pk[:8]) == meant(other.pk[:8])
    assert make("bob", "charlie/reports") == meant("charlie/reports")
    assert meant(other.pk) == other


def test_site_does_not_shadow_an_account_with_the_same_name(people, make, meant):
    real, job = make("charlie", "reports"), make("alice", "reports")
    site = Identity.objects.create(did="did:key:zSite", kind=Identity.Kind.PEER, name="charlie")
    Deployment.objects.filter(pk=job.pk).update(owner=site)
    assert meant("charlie/reports") == real
    with pytest.raises(Refusal, match="charlie/reports, did:key:zSite/reports"):
        meant("reports")


def test_slash_in_a_cp_target_separates_allocation_or_owner(people, make):
    found = partial(get_allocation, people.identity("bob"), name="", to="")
    own, other, single = make("bob", "reports"), make("charlie", "reports"), make("charlie", "single")
    create_user("reports")
    for key, row in {
        "reports/a": own,
        "reports/n.a": own,
        "charlie/reports": other,
        "charlie/reports/a": other,
        f"{other.pk[:8]}/n.a": other,
        "single/a": single,
    }.items():
        assert found(key=key).deployment == row, key
    make("charlie", "alice")
    with pytest.raises(Refusal, match="alice/a not found"):
        found(key="alice/a")


def test_rest_routes_and_pages_accept_owner_qualified_names(people, make):
    own, other, events = make("bob", "reports"), make("charlie", "reports"), make("charlie", "events")
    get = partial(
        people.client("bob").get, headers={"authorization": f"Bearer {create_api_token(people.bob, 't')}"}
    )
    for key, row in {"reports": own, "charlie/reports": other}.items():
        assert get(f"/api/v1/deployments/{key}/").json()["id"] == row.pk
        assert get(f"/api/v1/deployments/{key}").json()["id"] == row.pk
        assert get(f"/api/v1/deployments/{key}/events/").json()["items"][0]["deployment_id"] == row.pk
        assert get(f"/deployments/{key}/", follow=True).context["it"] == row
    assert get("/api/v1/deployments/events/?owner=charlie").json()["id"] == events.pk
    assert people.client("charlie").get("/deployments/bob/reports/").status_code == 404


@pytest.mark.parametrize("key", ["reports", "a", "n.a"])
def test_stopping_an_ended_container_by_name_spares_a_shared_one(people, make, key):
    make("bob", "reports", "Completed")
    other = make("charlie", "reports")
    with pytest.raises(Refusal, match="not found"):
        ask(people.identity("bob"), "container/stop", ExecutionID=key)
    assert (
        ask(people.identity("bob"), "container/stop", ExecutionID=f"charlie/{key}")["EnsembleID"] == other.pk
    )


def test_own_volume_is_found_among_many_with_the_same_name(people):
    for owner in [*(create_user(f"user{number}").identity for number in range(7)), people.identity("alice")]:
        Volume.objects.create(node=people.node, folder=owner.name, name="data", owner=owner)
    info = partial(ask, people.identity("alice"), "volume/info")
    assert info(Name="data")["OwnerName"] == "alice"
    assert info(Name="user6/data")["OwnerName"] == info(Name="data", Owner="user6")["OwnerName"] == "user6"


def test_disk_image_names_are_scoped_per_user(people):
    def disk(name, image):
        execution = {"EngineSpec": {"params": {"image": image}}}
        key = ask(people.identity(name), "vm/start/custom", Execution=execution, Agreed=True)["EnsembleID"]
        return Deployment.objects.get(pk=key).ensemble["V1"]["allocations"]["vm"]["execution"]["params"][
            "files"
        ][0]["url"]

    for name in ("charlie", "bob"):
        ask(
            people.identity(name),
            "vm/image/add",
            Name="debian",
            URL=f"https://{name}.example/d",
            Checksum=SUM,
        )
    assert disk("bob", "debian") == "https://bob.example/d"
    assert disk("bob", "charlie/debian") == "https://charlie.example/d"
    with pytest.raises(Refusal, match="bob/debian, charlie/debian"):
        disk("alice", "debian")
    ask(people.identity("bob"), "vm/image/delete", Name="debian")
    assert [row.full_name for row in VmImage.objects.all()] == ["charlie/debian"]
    assert disk("alice", "debian") == "https://charlie.example/d"
