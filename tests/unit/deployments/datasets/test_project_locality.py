"""A job with a large project prefers the machine that has last run it."""

from uuid import uuid4

import pytest
from django.utils import timezone

from deployments.datasets.selectors import DatasetLocality
from deployments.ensemble.job_defaults import RUN_FOLDER
from deployments.uploads import locality
from tests.support.deployments import factories
from tests.support.resumed_jobs import build_job
from tests.support.rows import create_instance_row

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def test_only_a_large_project_of_the_same_owner_and_folder_counts(monkeypatch):
    node, ann, bob = factories.make_node(), factories.make_owner("ann"), factories.make_owner("bob")

    def build(owner, folder):
        return build_job(owner) | {"metadata": {RUN_FOLDER: folder}}

    def compute_fractions(owner, folder):
        travel = DatasetLocality(factories.parse_or_refuse(build(owner, folder))[0], owner)
        return [travel.compute_missing_fraction("here", node_id) for node_id in (node.pk, uuid4())]

    create_instance_row(
        factories.submit_ensemble(node, ann, build(ann, "a")), node, started_at=timezone.now()
    )
    assert compute_fractions(ann, "a") == [0, 0]
    monkeypatch.setattr(locality, "PROJECT_MIN_BYTES", 1)
    assert compute_fractions(ann, "a") == [0, 1]
    assert compute_fractions(ann, "b") == compute_fractions(bob, "a") == [0, 0]
