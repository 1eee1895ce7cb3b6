"""What holds for each of our templates, and which of them the tests with real programs cover."""

from pathlib import Path

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.app_templates.library import FIRST, load_templates
from deployments.app_templates.rules import render_template
from deployments.ensemble.parse import parse_ensemble
from tests.support.apps.science import PYTORCH
from tests.support.apps.uses import USES

OURS = load_templates(Path("/nowhere"))
JOBS = ("job", "pytorch", "torchrun")
SERVICES = sorted(OURS.keys() - {FIRST, *JOBS})
IMAGES = {use.template: use.images for use in USES} | {name: {"image": PYTORCH} for name in JOBS}


@pytest.mark.parametrize("name", sorted(IMAGES))
def test_template_defaults_use_the_images_whose_layout_is_tested(name: str) -> None:
    for field, image in IMAGES[name].items():
        assert OURS[name].defaults[field] == image.official


@pytest.mark.parametrize("name", SERVICES)
def test_a_service_has_a_health_check_whose_start_period_no_deadline_cuts_short(name: str) -> None:
    for allocation in (
        parse_ensemble(render_template(OURS[name], OURS[name].defaults))
        .require_ensemble()
        .allocations.values()
    ):
        check = allocation.healthcheck
        start_period_s = check.start_period_ns / 1e9
        assert start_period_s >= 60
        assert start_period_s <= NUMBERS.deployment_deadline_s or check.on_unhealthy == "keep"
