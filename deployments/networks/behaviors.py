"""The behavior that describes a deployment's private network."""

from deployments.networks.client_behaviors import ClientsRequest
from deployments.networks.overview import NetworkOverview, build_network_overview
from deployments.networks.rules.clients import NETWORK
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from node.actors.registry import Call, behavior


@behavior(NETWORK, request=ClientsRequest, response=NetworkOverview, share=Level.SEE)
def deployment_network(call: Call, request: ClientsRequest) -> NetworkOverview:
    """Describe the private network of a deployment: its names, its machines, and the ways between them."""
    return build_network_overview(deployment_get(call.invoker, request.id, to=call.path))
