"""The reason and the timeline of a shared job name only the predecessors that all its readers may see."""

from __future__ import annotations

import pytest

from deployments.models import Deployment
from tests.support.deployments import factories
from tests.support.deployments.chains import advance, make_job, submit_after
from tests.support.deployments.scene import scene

pytestmark = pytest.mark.slow

__all__ = ["scene"]
SECRET = "merger"


@pytest.fixture
def share(scene):
    viewer = factories.make_owner("charlie")
    return lambda key: scene.ask("share", ID=key, With=viewer.did, Level="see")


def read_stored_texts(key):
    job = Deployment.objects.get(pk=key)
    return str([job.reason, job.failure, job.reasons, *job.events.values_list("text", "data")])


@pytest.mark.parametrize("image", ["job:1", "failing"])
@pytest.mark.parametrize("is_shared_first", [True, False])
def test_a_private_predecessor_is_not_named(scene, share, image, is_shared_first):
    first = submit_after(scene, SECRET, make_job(image))
    second = submit_after(scene, "train", make_job(), {"Name": SECRET})
    if is_shared_first:
        share(second)
        assert Deployment.objects.get(pk=second).reason == "it waits until other work has succeeded"
    advance(scene, first)
    advance(scene, second)
    if not is_shared_first:
        assert SECRET in read_stored_texts(second)
        share(second)
    assert SECRET not in read_stored_texts(second)
    assert ("it cannot start" in read_stored_texts(second)) == (image == "failing")


def test_predecessor_shared_with_the_same_readers_is_named_in_the_reason(scene, share):
    first = submit_after(scene, SECRET, make_job("failing"))
    second = submit_after(scene, "train", make_job(), {"Name": SECRET})
    share(first)
    share(second)
    advance(scene, first)
    assert advance(scene, second).reason == f"it cannot start: {SECRET} has failed"
