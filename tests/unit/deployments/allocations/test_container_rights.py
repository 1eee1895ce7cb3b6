"""Which containers get Docker's default rights, who is told of the tight set, and how long each set lasts."""

from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from deployments.allowances.rights import assign_container_rights
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.rules.signed import BidTerms
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Bid, Deployment
from deployments.plans.plan import plan_placement
from deployments.remote.services.bids import respond_to_bid_request
from deployments.rules.container_rights import MAY_BE_TIGHT, ContainerRights
from deployments.selectors import list_placement_warnings
from deployments.submission.services import list_submission_warnings
from deployments.submission.submitted_file import parse_submitted_file
from node.models import Allowance, Node
from node.outside import OUTSIDE
from node.profile.rules import preferences
from tests.support.deployments import factories, fake_provider, updates
from tests.support.node.messaging import LocalSite
from workers.runner.request import build_work_order

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)


def tree(**options: Any) -> dict[str, Any]:
    execution = {"type": "docker", "image": "x:1"} | options
    return factories.make_ensemble(
        {"web": factories.make_allocation("service", executor="docker", execution=execution)}
    )


def tightened(node: Node) -> Node:
    node.preferences = {"container_rights": "tight"}
    node.save()
    return node


def placed(node: Node, owner: Identity) -> Deployment:
    deployment = factories.submit_ensemble(node, owner, tree())
    deployment_advance(deployment.pk)
    return Deployment.objects.get(pk=deployment.pk)


def starts_with_default(deployment: Deployment) -> bool:
    return build_work_order(deployment.allocations.get(), make_folders=False).default_rights


def told(node: Node, owner: Identity, deployment: Deployment) -> list[list[str]]:
    """Return the hints of the plan, of the answer to a submission, and of the placed deployment."""
    before = list_submission_warnings(owner, parse_submitted_file(tree()))
    found = (
        plan_placement(owner=owner, node=node, ensemble=tree()).warnings,
        before,
        list_placement_warnings(deployment),
    )
    return [[one.hint.partition("to run: ")[2] for one in warnings] for warnings in found]


def test_local_users_get_default_rights_without_a_warning() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    deployment = placed(node, owner)
    assert starts_with_default(deployment)
    assert told(node, owner, deployment) == [[], [], []]


def test_node_with_tight_rights_names_the_allowance_before_and_after_placement() -> None:
    node, owner = tightened(factories.make_node()), factories.make_owner()
    deployment = placed(node, owner)
    assert not starts_with_default(deployment)
    assert told(node, owner, deployment) == [["./dms machines allow default_rights --for alice"]] * 3


def test_a_changed_preference_leaves_placed_instances_alone() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    deployment = placed(node, owner)
    tightened(node)
    assert starts_with_default(deployment)


def test_a_withdrawn_allowance_ends_at_the_next_start() -> None:
    node, owner = tightened(factories.make_node()), factories.make_owner()
    given = Allowance.objects.create(node=node, allowance="default_rights", person=owner)
    deployment = placed(node, owner)
    assert starts_with_default(deployment)
    given.delete()
    assert not starts_with_default(deployment)
    assert "default_rights is withdrawn" in deployment.allocations.get().timeline_lines


def test_deployment_from_an_earlier_release_keeps_tight_rights_until_its_next_version() -> None:
    node = factories.make_node()
    deployment = placed(node, factories.make_owner())
    updates.run_until_settled(deployment)
    Allocation.objects.update(rights=ContainerRights.EARLIER)
    assert not starts_with_default(deployment)
    deployment.refresh_from_db()
    deployment.attempt += 1  # a round that replaces a lost instance
    assert assign_container_rights(deployment, [node]) == {node: ContainerRights.EARLIER}
    deployment.refresh_from_db()
    updates.change_ensemble(deployment, tree(image="x:2"))
    updates.run_until_settled(deployment)
    assert starts_with_default(deployment)


def test_a_bid_promises_a_guest_default_rights_only_with_the_allowance() -> None:
    node, site = factories.make_node(), factories.make_owner("other")
    site.kind = Identity.Kind.NODE
    site.save()
    requested = RequestedEnsemble.from_ensemble(factories.parse_or_refuse(tree())[0])
    respond_to_bid_request(site, requested.document("ab" * 32, 1), timezone.now())
    Allowance.objects.create(node=node, allowance="default_rights")
    respond_to_bid_request(site, requested.document("ab" * 32, 2), timezone.now())
    bids = Bid.objects.order_by("pk")
    assert [BidTerms.parse(row.bid["Terms"]).default_rights for row in bids] == [False, True]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("promised", [False, True])
def test_a_guest_is_warned_unless_the_other_site_promises_default_rights(
    here: LocalSite, there: fake_provider.FakeProvider, promised: bool
) -> None:
    there.default_rights = promised
    assert MAY_BE_TIGHT in list_submission_warnings(here.root, parse_submitted_file(tree()))
    planned = plan_placement(owner=here.root, node=here.node, ensemble=tree()).warnings
    deployment = placed(here.node, here.root)
    fake_provider.collect_bids(deployment)
    deployment.refresh_from_db()
    assert deployment.allocations.get().node.site
    assert list_placement_warnings(deployment) == planned
    commands = [one.hint.partition("to run: ")[2] for one in planned]
    assert commands == ([] if promised else ["./dms machines allow default_rights --for everybody"])


@pytest.mark.parametrize("value", ["loose", True, ["tight"]])
def test_rights_preference_accepts_only_default_or_tight(value: object) -> None:
    found, (reason,) = preferences.parse_preferences({"container_rights": value})
    assert (found, reason.message) == ({}, "write default or tight")
