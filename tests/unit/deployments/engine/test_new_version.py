"""A new version under the same name takes the place of the old one once it is prepared, and never before."""

from __future__ import annotations

from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.access.open.visits import ensure_web_address, find_address_allocation
from deployments.engine.advance import deployment_advance
from deployments.lifecycle.allocation.services.kept_containers import list_kept_containers
from deployments.models import Deployment, WebAddress
from deployments.placement.quota.services import set_quota
from deployments.rules import states
from deployments.selectors import deployment_get
from deployments.services.succession import find_succession_status
from deployments.storage.volume.unnamed import claim_unnamed_volumes
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.models import KeptContainer, Node, Reservation
from node.outside import OUTSIDE
from tests.support.reports import allocation_prepared
from tests.unit.deployments import world

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
PORT = {"ports": [{"public": 18080, "private": 80, "allocation": "web"}]}
DATA = {"type": "local", "src": "data", "mount_destination": "/data"}


class Shop:
    """The versions of one name on a node of two cores. Each fills the node, and has the same port and volume."""

    def __init__(self, node: Node, owner: Identity) -> None:
        self.node, self.owner = node, owner

    def submit(self, cores: float = 2, kind: str = "service", **asked: Any) -> Deployment:
        execution = {"type": "docker", "image": "web", "keep_container": True}
        web = world.allocation(kind, executor="docker", execution=execution, volumes=[DATA])
        web["resources"]["cpu"] = {"cores": cores}
        tree = world.ensemble({"web": web}, nodes={"here": {"allocations": ["web"]} | PORT})
        return step(world.submit(self.node, self.owner, tree, name="shop", **asked))

    def replace(self, **asked: Any) -> Deployment:
        return self.submit(replace_same=True, **asked)

    def ask(self, verb: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/deployment/{verb}"
        return invoke(identity=self.owner, path=path, payload=payload, source="rest", node=self.node).wire()

    @property
    def meant(self) -> Deployment:
        return deployment_get(self.owner, "shop")

    def words(self, row: Deployment) -> str:
        found = find_succession_status(fresh(row), self.owner)
        return found.words if found else ""


def fresh(row: Deployment) -> Deployment:
    return Deployment.objects.get(pk=row.pk)


def step(row: Deployment) -> Deployment:
    deployment_advance(row.pk)
    return fresh(row)


def up(row: Deployment) -> Deployment:
    assert begun(step(row))
    assert world.started(row.allocations.get())
    assert step(row).status == states.RUNNING
    return fresh(row)


def prepared(row: Deployment) -> Deployment:
    allocation_prepared(row.instances.get(desired=states.Desired.STANDBY, status="pending"))
    return step(row)


def down(row: Deployment) -> Deployment:
    assert step(row).stopping
    world.ended(row.allocations.get(), "stopped")
    assert step(row).status == states.COMPLETED
    return fresh(row)


def broken(row: Deployment) -> Deployment:
    world.ended(row.allocations.get(), "image_missing", None)
    assert step(row).status == states.FAILED
    return fresh(row)


def begun(row: Deployment) -> bool:
    return row.instances.filter(status="pending").exclude(execution_id="").exists()


def untouched(row: Deployment) -> bool:
    wishes = list(row.instances.values_list("desired", "status"))
    return not step(row).stopping and wishes == [("run", "running")]


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Shop:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return Shop(world.make_node(), ensure_user_identity(create_user("alice")))


@pytest.fixture
def old(shop: Shop) -> Deployment:
    return up(shop.submit())


def test_it_starts_when_it_is_prepared_and_the_old_one_has_released_its_port(
    shop: Shop, old: Deployment
) -> None:
    set_quota(shop.owner, {"deployments": 1, "cpu_centicores": 200})
    new = shop.replace()
    assert untouched(old)
    assert not begun(prepared(new))
    down(old)
    assert up(new).allocations.get().ports == old.allocations.get().ports
    assert [row.text for row in new.events.filter(data__has_key="replaced")] == [
        f"replaces shop ({old.pk[:8]})"
    ]
    assert (shop.words(old), shop.words(new)) == (f"the new version {new.pk[:8]} has replaced it", "")


def test_a_refused_version_leaves_the_old_one_running(shop: Shop, old: Deployment) -> None:
    set_quota(shop.owner, {"cpu_centicores": 10})
    with pytest.raises(Refusal, match="cores"):
        shop.replace()
    assert untouched(old)


@pytest.mark.parametrize("fault", ["too large", "no image"])
def test_a_failed_version_leaves_the_old_one_running_and_both_say_so(
    shop: Shop, old: Deployment, fault: str
) -> None:
    new = shop.replace(cores=3) if fault == "too large" else broken(shop.replace())
    assert new.status == states.FAILED
    assert new.reason.endswith(f"; shop ({old.pk[:8]}) keeps running")
    assert untouched(old)
    assert shop.words(old) == f"the new version {new.pk[:8]} has not replaced it"
    assert old.events.latest("pk").text == f"{new.pk[:8]} has ended without replacing it"
    assert list(Reservation.objects.values_list("deployment_id", flat=True)) == [old.pk]


def test_the_name_and_the_web_address_lead_to_the_version_that_serves(shop: Shop, old: Deployment) -> None:
    address = ensure_web_address(old.allocations.get(), 80)
    new = shop.replace()
    assert (shop.meant, find_address_allocation(address)) == (old, old.allocations.get())
    prepared(new)
    assert (shop.meant, find_address_allocation(address)) == (new, new.allocations.get())


def test_the_name_never_means_a_version_that_did_not_take_over(shop: Shop, old: Deployment) -> None:
    broken(shop.replace())
    assert shop.meant == old
    shop.ask("shutdown", ID="shop")
    down(old)
    assert shop.ask("start", ID="shop")["ID"] == old.pk


def test_a_stop_by_name_ends_both_versions(shop: Shop, old: Deployment) -> None:
    new = shop.replace()
    shop.ask("shutdown", ID="shop")
    down(old)
    step(new)
    assert (step(new).outcome, shop.meant) == ("cancelled", old)


def test_a_cancelled_version_leaves_the_old_one_running(shop: Shop, old: Deployment) -> None:
    new = shop.replace()
    assert f"cancel {new.pk[:8]}" in shop.words(new)
    shop.ask("shutdown", ID=new.pk[:8])
    step(new)
    assert step(new).status == states.COMPLETED
    shop.ask("delete", ID=new.pk)
    assert (untouched(old), shop.words(old)) == (True, "")


def test_it_is_prepared_first_also_if_the_old_one_is_deleted_meanwhile(shop: Shop, old: Deployment) -> None:
    new = shop.replace()
    shop.ask("shutdown", ID=old.pk[:8])
    down(old)
    shop.ask("delete", ID=old.pk)
    assert not begun(step(new))
    assert begun(prepared(new))


def test_a_third_version_cancels_the_second_which_is_not_prepared(shop: Shop, old: Deployment) -> None:
    second, third = shop.replace(), shop.replace()
    step(second)
    assert (step(second).outcome, untouched(old), shop.meant) == ("cancelled", True, old)
    prepared(third)
    down(old)
    up(third)


def test_a_third_version_spares_the_second_which_has_stopped_the_first(shop: Shop, old: Deployment) -> None:
    second = prepared(shop.replace())
    third = shop.replace()
    assert third.status == states.PROVISIONING
    down(old)
    up(second)
    assert broken(third).reason.endswith(f"shop ({second.pk[:8]}) keeps running")
    assert untouched(second)


def test_it_gets_the_room_of_one_that_is_being_stopped(shop: Shop, old: Deployment) -> None:
    shop.ask("shutdown", ID="shop")
    new = prepared(shop.replace())
    down(old)
    up(new)


def test_the_quota_leaves_out_a_namesake_that_is_being_stopped(shop: Shop, old: Deployment) -> None:
    set_quota(shop.owner, {"deployments": 1})
    shop.ask("shutdown", ID="shop")
    assert shop.submit(queue=True).queued_at is not None


def test_the_old_one_runs_while_the_new_one_is_queued(shop: Shop) -> None:
    old = up(shop.submit(cores=1))
    other = up(
        step(world.submit(shop.node, shop.owner, world.ensemble({"one": world.allocation("service")})))
    )
    new = shop.replace(queue=True)
    assert (new.queued_at is not None, untouched(old), shop.meant) == (True, True, old)
    shop.ask("shutdown", ID=other.pk)
    down(other)
    prepared(step(new))
    down(old)
    up(new)


def test_a_running_task_is_replaced_like_a_service(shop: Shop) -> None:
    old = up(shop.submit(kind="task"))
    new = prepared(shop.replace(kind="task"))
    down(old)
    up(new)


def test_after_a_failed_version_it_starts_at_once(shop: Shop) -> None:
    broken(shop.submit())
    assert begun(shop.replace())


def test_start_tries_a_failed_replacement_again(shop: Shop, old: Deployment) -> None:
    new = broken(shop.replace())
    shop.ask("start", ID=new.pk)
    assert (begun(step(new)), untouched(old), shop.meant) == (False, True, old)
    prepared(new)
    down(old)
    up(new)


def test_the_old_one_comes_back_with_its_publication_if_the_new_one_cannot_start(
    shop: Shop, old: Deployment
) -> None:
    shop.ask("publish", EnsembleID="shop", Port=80, Access="everybody")
    new = prepared(shop.replace())
    assert WebAddress.objects.get().deployment == old
    down(old)
    assert begun(step(new))
    assert WebAddress.objects.get().deployment == new
    broken(new)
    assert shop.words(new).endswith(f"start {old.pk[:8]}")
    shop.ask("start", ID=old.pk[:8])
    assert up(old).allocations.get().ports == new.allocations.get().ports
    assert (shop.meant, WebAddress.objects.get().deployment, shop.words(new)) == (old, old, "")
    shop.ask("shutdown", ID="shop")
    assert down(old) == shop.meant


def test_the_old_one_never_begins_with_an_empty_volume_beside_its_successor(shop: Shop) -> None:
    def version(**asked: Any) -> Deployment:
        tree = world.ensemble({"db": world.allocation("service")})
        return step(world.submit(shop.node, shop.owner, tree, name="shop", **asked))

    def volume_of(row: Deployment) -> str:
        return claim_unnamed_volumes(row.allocations.get(), ["/data"], str)["/data"]

    old = up(version())
    first = volume_of(old)
    new = prepared(version(replace_same=True))
    down(old)
    assert volume_of(up(new)) == first
    shop.ask("start", ID=old.pk)
    with pytest.raises(Refusal, match="has its volume"):
        volume_of(step(old))


def test_the_answer_warns_that_the_new_version_will_be_public(shop: Shop, old: Deployment) -> None:
    shop.ask("publish", EnsembleID="shop", Port=80, Access="everybody")
    answer = shop.ask("new", Ensemble=old.source, Name="shop", Replace=True)
    assert (answer["Replaced"], [one["port"] for one in answer["Public"]]) == ([old.pk], [80])


def test_the_containers_of_a_replaced_version_no_longer_count_as_disk(shop: Shop, old: Deployment) -> None:
    row = old.allocations.get()
    KeptContainer.objects.create(
        node=shop.node, allocation_id=row.pk, owner=shop.owner, deployment_id=old.pk, executor="docker",
        size_bytes=world.GIB, measured_at=row.created_at,
    )  # fmt: skip
    prepared(shop.replace())
    down(old)
    assert not list_kept_containers().filter(deployment=old).exists()
    assert not KeptContainer.objects.exists()
