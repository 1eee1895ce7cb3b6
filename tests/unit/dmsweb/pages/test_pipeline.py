"""Dependent jobs and arrays appear as a line of steps."""

import pytest

from deployments.chains.views import STEPS_MAX, load_pipeline
from deployments.models import Wait
from tests.support.deployments.arrays import ask
from tests.support.web.arrays import create_array, executors_and_no_probe, get_array_url
from tests.support.web.deployments import submit_job

pytestmark = pytest.mark.ci

__all__ = ["executors_and_no_probe"]


def test_every_step_shows_the_whole_pipeline(people):
    prepare = submit_job(people, "prepare")
    sweep = create_array(people, After=[{"Name": "prepare"}])
    merge = submit_job(people, "merge", "sweep", "prepare")
    urls = [f"/deployments/{prepare}/", get_array_url(sweep), f"/deployments/{merge}/"]
    for url in urls:
        page = people.client("bob").get(url, follow=True)
        assert [(step.name, step.state, step.after) for [step] in page.context["pipeline"].stages] == [
            ("prepare", "Running", ()),
            ("sweep", "queued", ()),
            ("merge", "queued", ("prepare", "sweep")),
        ]
        assert f'href="{url}" aria-current="step"' in page.text


def test_pipeline_ends_at_a_step_that_the_viewer_may_not_see(people):
    prepare = submit_job(people, "prepare")
    hidden = submit_job(people, "confidential", prepare)
    merge = submit_job(people, "merge", hidden)
    report = submit_job(people, "report", merge)
    for key in (prepare, merge, report):
        ask(people.identity("bob"), "share", ID=key, With="charlie", Level="see")
    first, last = (
        people.client("charlie").get(f"/deployments/{key}/", follow=True) for key in (prepare, report)
    )
    assert first.context["pipeline"] is None
    assert [step.name for [step] in last.context["pipeline"].stages] == ["merge", "report"]
    for page in (first, last):
        assert "confidential" not in page.text and hidden[:8] not in page.text


def test_pipeline_with_cycles_or_many_steps_is_truncated(people):
    first = submit_job(people, "first")
    followers = [submit_job(people, f"job{number}", first) for number in range(STEPS_MAX + 1)]
    Wait.objects.create(deployment_id=first, after=followers[-1], met=True)
    pipeline = load_pipeline(people.identity("bob"), first)
    assert pipeline.truncated and sum(map(len, pipeline.stages)) == STEPS_MAX + 1
