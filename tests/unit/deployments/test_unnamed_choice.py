"""Which unnamed volume a job gets after an earlier job of the same name has ended."""

from __future__ import annotations

import pytest

from deployments.models import Deployment
from deployments.rules import states
from deployments.services.advance import deployment_advance
from deployments.volume.unnamed import unnamed_take
from tests.unit.deployments import world

pytestmark = pytest.mark.django_db
ANN, BEN = "a" * 16, "b" * 16


@pytest.mark.parametrize(("people", "same"), [((ANN, ANN), True), ((ANN, BEN), False), (("", ""), False)])
def test_a_job_inherits_only_from_one_of_the_same_known_person(people: tuple[str, str], same: bool) -> None:
    node, orchestrator = world.make_node(), world.make_owner()
    names = set()
    for person in people:
        job = world.submit(node, orchestrator, world.ensemble({"db": world.allocation()}), name="shop")
        deployment_advance(job.pk)
        rows = Deployment.objects.filter(pk=job.pk)
        rows.update(site=orchestrator.did, person=person)
        names.add(unnamed_take(rows.get().allocations.get(), ["/db"], lambda name: "folder")["/db"])
        rows.update(status=states.COMPLETED)
    assert len(names) == (1 if same else 2)
