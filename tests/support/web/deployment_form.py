"""Fill in the form for a new deployment, and read what it has submitted."""

from typing import Any

from deployments.ensemble.parse import parse_ensemble
from deployments.models import Deployment
from deployments.pages.form.draft import find_site_template

NEW, SUMMARY = "/deployments/new/", "/deployments/new/summary/"


def make_form_data(template: str = "container", **values: str) -> dict[str, Any]:
    given = {
        f"field-{name}": value for name, value in (find_site_template(template).samples | values).items()
    }
    return {"mode": "form", "template": template, "size": "own", **given}


def get_main_allocation(deployment: Deployment) -> Any:
    return parse_ensemble(deployment.source).require_ensemble().allocations["main"]
