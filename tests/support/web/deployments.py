"""Submit, start and end the deployments that a page shows."""

from deployments.engine.advance import deployment_advance
from tests.support.deployments import factories
from tests.support.deployments.arrays import TASK, ask


def submit_job(people, name, *after, owner="bob"):
    waits = [{"Name": key} for key in after]
    return ask(people.identity(owner), "new", Name=name, Ensemble=TASK, After=waits)["EnsembleID"]


def make_service_ensemble(cores):
    resources = {"cpu": {"cores": cores}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
    return factories.make_ensemble({"one": factories.make_allocation("service", resources=resources)})


def submit_service(people, cores, **asked):
    deployment = factories.submit_ensemble(
        people.node, people.identity("bob"), make_service_ensemble(cores), **asked
    )
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    return deployment


def start_deployment(people, kind="service", **more):
    tree = factories.make_ensemble(
        {"web": factories.make_allocation(kind, **more)}, metadata={"name": "shop"}
    )
    row = factories.submit_ensemble(people.node, people.identity("bob"), tree)
    deployment_advance(row.pk)
    for one in row.allocations.all():
        factories.started(one)
    assert deployment_advance(row.pk) == "Running"
    return row


def end_deployment(row, cause, *code):
    factories.report_ended(row.allocations.get(), cause, *code)
    deployment_advance(row.pk)
