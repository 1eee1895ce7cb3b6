"""The labels of load balancers."""

import pytest

from deployments.networks.rules.names import Balancer
from deployments.rules.ports import PortBinding
from workers.networks.names.manager import fingerprint_balancer


def test_fingerprint_matches_that_of_release_0_3():
    balancer = Balancer("web", ("web",), (PortBinding(80, 8000),), targets=("one", "two"))
    assert (
        fingerprint_balancer(balancer, "")
        == "221c5d5d71c7a1e59a5b21dd4e47782d28c443b70849d3aa17d5b1269962c1fb"
    )


@pytest.mark.parametrize(
    ("balancer", "bind_address", "fingerprint"),
    [
        (
            Balancer("db", (), (), targets=()),
            "127.0.0.1",
            "9dd006ceea18d4516e82132425fe96a970129a53d1cae031d49f0ff9b59e3b71",
        ),
        (
            Balancer(
                "dns",
                ("dns", "it's"),
                (PortBinding(53, 53, "udp", "10.0.0.1"), PortBinding(80, 8000)),
                ("x",),
            ),
            "",
            "e44f8aa5d7fb6122c9e9e910eb8fb29ba40422c08193e56f4dd6e279da3020e8",
        ),
    ],
)
def test_fingerprint_with_no_or_several_ports_is_that_of_release_0_5(balancer, bind_address, fingerprint):
    assert fingerprint_balancer(balancer, bind_address) == fingerprint
