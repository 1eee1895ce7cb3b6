"""A service on a running site, and its container."""

from tests.support.machine import Machine
from tests.support.services import wait_for

SERVICE = """
version: V1
allocations:
  web:
    executor: docker
    type: service
    resources: {{cpu: {{cores: 0.1}}, ram: {{size: 64MiB}}, disk: {{size: 64MiB}}}}
    execution: {{type: docker, image: "dms.local/base:1", cmd: [sleep, "3600"]}}
nodes:
  one: {{allocations: [web], peer: {peer}}}
"""


def get_only_container(machine: Machine) -> str:
    """Return the id of the machine's container. After each start, a node tries its firewall with three more."""

    def alone() -> str:
        running = machine.run("docker", "ps", "-q").stdout.split()
        return running[0] if len(running) == 1 else ""

    return wait_for(alone, what="a single container", every_s=0.5)
