"""The labels of load balancers."""

from __future__ import annotations

from deployments.lifecycle.allocation.rules.names import Balancer
from deployments.rules.ports import PortBinding
from workers.network.names.balancers import fingerprint_balancer


def test_a_load_balancer_of_release_0_3_still_fits():
    balancer = Balancer("web", ("web",), (PortBinding(80, 8000),), targets=("one", "two"))
    assert (
        fingerprint_balancer(balancer, "")
        == "221c5d5d71c7a1e59a5b21dd4e47782d28c443b70849d3aa17d5b1269962c1fb"
    )
