"""A new deployment with the same name replaces the old one only once it is prepared."""

from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.addresses.visits import ensure_web_address, find_address_allocation
from deployments.allocations.services.kept_containers import list_kept_containers
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment, WebAddress
from deployments.quotas.services import set_quota
from deployments.rules import states
from deployments.selectors import deployment_get
from deployments.services.succession import find_succession_status
from deployments.volumes.unnamed import claim_unnamed_volumes
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.models import KeptContainer, Node, Reservation
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.reports import report_prepared

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
PORT = {"ports": [{"public": 18080, "private": 80, "allocation": "web"}]}
DATA = {"type": "local", "src": "data", "mount_destination": "/data"}


class Shop:
    """The versions of one name on a node of two cores. Each fills the node, and has the same port and volume."""

    def __init__(self, node: Node, owner: Identity) -> None:
        self.node, self.owner = node, owner

    def submit(self, cores: float = 2, kind: str = "service", **options: Any) -> Deployment:
        execution = {"type": "docker", "image": "web", "keep_container": True}
        web = factories.make_allocation(kind, executor="docker", execution=execution, volumes=[DATA])
        web["resources"]["cpu"] = {"cores": cores}
        tree = factories.make_ensemble({"web": web}, nodes={"here": {"allocations": ["web"]} | PORT})
        return step(factories.submit_ensemble(self.node, self.owner, tree, name="shop", **options))

    def replace(self, **options: Any) -> Deployment:
        return self.submit(replace_same=True, **options)

    def send_command(self, command: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/deployment/{command}"
        return invoke(identity=self.owner, path=path, payload=payload, source="rest", node=self.node).wire()

    @property
    def meant(self) -> Deployment:
        return deployment_get(self.owner, "shop")

    def describe_succession(self, row: Deployment) -> str:
        succession = find_succession_status(reload(row), self.owner)
        return succession.words if succession else ""


def reload(row: Deployment) -> Deployment:
    return Deployment.objects.get(pk=row.pk)


def step(row: Deployment) -> Deployment:
    deployment_advance(row.pk)
    return reload(row)


def finish_start(row: Deployment) -> Deployment:
    assert is_starting(step(row))
    assert factories.started(row.allocations.get())
    assert step(row).status == states.RUNNING
    return reload(row)


def finish_preparation(row: Deployment) -> Deployment:
    report_prepared(row.instances.get(desired=states.Desired.STANDBY, status="pending"))
    return step(row)


def finish_stop(row: Deployment) -> Deployment:
    assert step(row).stopping
    factories.report_ended(row.allocations.get(), "stopped")
    assert step(row).status == states.COMPLETED
    return reload(row)


def fail_on_missing_image(row: Deployment) -> Deployment:
    factories.report_ended(row.allocations.get(), "image_missing", None)
    assert step(row).status == states.FAILED
    return reload(row)


def is_starting(row: Deployment) -> bool:
    return row.instances.filter(status="pending").exclude(execution_id="").exists()


def keeps_running(row: Deployment) -> bool:
    instance_states = list(row.instances.values_list("desired", "status"))
    return not step(row).stopping and instance_states == [("run", "running")]


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Shop:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return Shop(factories.make_node(), ensure_user_identity(create_user("alice")))


@pytest.fixture
def old(shop: Shop) -> Deployment:
    return finish_start(shop.submit())


def test_replacement_starts_once_it_is_prepared_and_the_port_is_free(shop: Shop, old: Deployment) -> None:
    set_quota(shop.owner, {"deployments": 1, "cpu_centicores": 200})
    new = shop.replace()
    assert keeps_running(old)
    assert not is_starting(finish_preparation(new))
    finish_stop(old)
    assert finish_start(new).allocations.get().ports == old.allocations.get().ports
    assert [row.text for row in new.events.filter(data__has_key="replaced")] == [
        f"replaces shop ({old.pk[:8]})"
    ]
    assert (shop.describe_succession(old), shop.describe_succession(new)) == (
        f"the new version {new.pk[:8]} has replaced it",
        "",
    )


def test_a_refused_version_leaves_the_old_one_running(shop: Shop, old: Deployment) -> None:
    set_quota(shop.owner, {"cpu_centicores": 10})
    with pytest.raises(Refusal, match="cores"):
        shop.replace()
    assert keeps_running(old)


@pytest.mark.parametrize("fault", ["too large", "no image"])
def test_failed_replacement_keeps_the_old_version_and_is_reported_on_both_deployments(
    shop: Shop, old: Deployment, fault: str
) -> None:
    new = shop.replace(cores=3) if fault == "too large" else fail_on_missing_image(shop.replace())
    assert new.status == states.FAILED
    assert new.reason.endswith(f"; shop ({old.pk[:8]}) keeps running")
    assert keeps_running(old)
    assert shop.describe_succession(old) == f"the new version {new.pk[:8]} has not replaced it"
    assert old.events.latest("pk").text == f"{new.pk[:8]} has ended without replacing it"
    assert list(Reservation.objects.values_list("deployment_id", flat=True)) == [old.pk]


def test_name_and_web_address_resolve_to_the_serving_version(shop: Shop, old: Deployment) -> None:
    address = ensure_web_address(old.allocations.get(), 80)
    new = shop.replace()
    assert (shop.meant, find_address_allocation(address)) == (old, old.allocations.get())
    finish_preparation(new)
    assert (shop.meant, find_address_allocation(address)) == (new, new.allocations.get())


def test_name_does_not_resolve_to_a_failed_replacement(shop: Shop, old: Deployment) -> None:
    fail_on_missing_image(shop.replace())
    assert shop.meant == old
    shop.send_command("shutdown", ID="shop")
    finish_stop(old)
    assert shop.send_command("start", ID="shop")["ID"] == old.pk


def test_a_stop_by_name_ends_both_versions(shop: Shop, old: Deployment) -> None:
    new = shop.replace()
    shop.send_command("shutdown", ID="shop")
    finish_stop(old)
    step(new)
    assert (step(new).outcome, shop.meant) == ("cancelled", old)


def test_a_cancelled_version_leaves_the_old_one_running(shop: Shop, old: Deployment) -> None:
    new = shop.replace()
    assert f"cancel {new.pk[:8]}" in shop.describe_succession(new)
    shop.send_command("shutdown", ID=new.pk[:8])
    step(new)
    assert step(new).status == states.COMPLETED
    shop.send_command("delete", ID=new.pk)
    assert (keeps_running(old), shop.describe_succession(old)) == (True, "")


def test_replacement_is_prepared_first_even_if_its_predecessor_is_deleted(
    shop: Shop, old: Deployment
) -> None:
    new = shop.replace()
    shop.send_command("shutdown", ID=old.pk[:8])
    finish_stop(old)
    shop.send_command("delete", ID=old.pk)
    assert not is_starting(step(new))
    assert is_starting(finish_preparation(new))


def test_a_third_version_cancels_the_second_which_is_not_prepared(shop: Shop, old: Deployment) -> None:
    second, third = shop.replace(), shop.replace()
    step(second)
    assert (step(second).outcome, keeps_running(old), shop.meant) == ("cancelled", True, old)
    finish_preparation(third)
    finish_stop(old)
    finish_start(third)


def test_failed_third_version_leaves_the_second_running(shop: Shop, old: Deployment) -> None:
    second = finish_preparation(shop.replace())
    third = shop.replace()
    assert third.status == states.PROVISIONING
    finish_stop(old)
    finish_start(second)
    assert fail_on_missing_image(third).reason.endswith(f"shop ({second.pk[:8]}) keeps running")
    assert keeps_running(second)


def test_replacement_uses_the_capacity_of_a_stopping_predecessor(shop: Shop, old: Deployment) -> None:
    shop.send_command("shutdown", ID="shop")
    new = finish_preparation(shop.replace())
    finish_stop(old)
    finish_start(new)


def test_quota_ignores_a_stopping_deployment_of_the_same_name(shop: Shop, old: Deployment) -> None:
    set_quota(shop.owner, {"deployments": 1})
    shop.send_command("shutdown", ID="shop")
    assert shop.submit(queue=True).queued_at is not None


def test_the_old_one_runs_while_the_new_one_is_queued(shop: Shop) -> None:
    old = finish_start(shop.submit(cores=1))
    other = finish_start(
        step(
            factories.submit_ensemble(
                shop.node, shop.owner, factories.make_ensemble({"one": factories.make_allocation("service")})
            )
        )
    )
    new = shop.replace(queue=True)
    assert (new.queued_at is not None, keeps_running(old), shop.meant) == (True, True, old)
    shop.send_command("shutdown", ID=other.pk)
    finish_stop(other)
    finish_preparation(step(new))
    finish_stop(old)
    finish_start(new)


def test_a_running_task_is_replaced_like_a_service(shop: Shop) -> None:
    old = finish_start(shop.submit(kind="task"))
    new = finish_preparation(shop.replace(kind="task"))
    finish_stop(old)
    finish_start(new)


def test_replacement_of_a_failed_deployment_starts_at_once(shop: Shop) -> None:
    fail_on_missing_image(shop.submit())
    assert is_starting(shop.replace())


def test_start_tries_a_failed_replacement_again(shop: Shop, old: Deployment) -> None:
    new = fail_on_missing_image(shop.replace())
    shop.send_command("start", ID=new.pk)
    assert (is_starting(step(new)), keeps_running(old), shop.meant) == (False, True, old)
    finish_preparation(new)
    finish_stop(old)
    finish_start(new)


def test_restarted_predecessor_regains_its_publication_after_a_failed_replacement(
    shop: Shop, old: Deployment
) -> None:
    shop.send_command("publish", EnsembleID="shop", Port=80, Access="everybody")
    new = finish_preparation(shop.replace())
    assert WebAddress.objects.get().deployment == old
    finish_stop(old)
    assert is_starting(step(new))
    assert WebAddress.objects.get().deployment == new
    fail_on_missing_image(new)
    assert shop.describe_succession(new).endswith(f"start {old.pk[:8]}")
    shop.send_command("start", ID=old.pk[:8])
    assert finish_start(old).allocations.get().ports == new.allocations.get().ports
    assert (shop.meant, WebAddress.objects.get().deployment, shop.describe_succession(new)) == (old, old, "")
    shop.send_command("shutdown", ID="shop")
    assert finish_stop(old) == shop.meant


def test_predecessor_cannot_start_while_its_successor_has_its_unnamed_volume(shop: Shop) -> None:
    def version(**options: Any) -> Deployment:
        tree = factories.make_ensemble({"db": factories.make_allocation("service")})
        return step(factories.submit_ensemble(shop.node, shop.owner, tree, name="shop", **options))

    def claim_volume(row: Deployment) -> str:
        return claim_unnamed_volumes(row.allocations.get(), ["/data"], str)["/data"]

    old = finish_start(version())
    first = claim_volume(old)
    new = finish_preparation(version(replace_same=True))
    finish_stop(old)
    assert claim_volume(finish_start(new)) == first
    shop.send_command("start", ID=old.pk)
    with pytest.raises(Refusal, match="has its volume"):
        claim_volume(step(old))


def test_response_warns_that_the_replacement_will_be_public(shop: Shop, old: Deployment) -> None:
    shop.send_command("publish", EnsembleID="shop", Port=80, Access="everybody")
    response = shop.send_command("new", Ensemble=old.source, Name="shop", Replace=True)
    assert (response["Replaced"], [publication["port"] for publication in response["Public"]]) == (
        [old.pk],
        [80],
    )


def test_the_containers_of_a_replaced_version_no_longer_count_as_disk(shop: Shop, old: Deployment) -> None:
    row = old.allocations.get()
    KeptContainer.objects.create(
        node=shop.node, allocation_id=row.pk, owner=shop.owner, deployment_id=old.pk, executor="docker",
        size_bytes=factories.GIB, measured_at=row.created_at,
    )  # fmt: skip
    finish_preparation(shop.replace())
    finish_stop(old)
    assert not list_kept_containers().filter(deployment=old).exists()
    assert not KeptContainer.objects.exists()
