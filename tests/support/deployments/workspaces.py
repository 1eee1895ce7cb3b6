"""Deploy workspaces on a machine that its owner may pause."""

from tests.support.deployments import factories
from tests.support.deployments.updates import make_service, make_service_ensemble, run_until_settled


def make_workspace(version=1):
    allocation = make_service(version)
    allocation["execution"]["keep_container"] = True
    return allocation


def deploy(node, ensemble=None):
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), ensemble or make_service_ensemble(lab=make_workspace())
    )
    run_until_settled(deployment)
    return deployment
