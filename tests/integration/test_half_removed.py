"""A Docker Engine that was killed while it removed a network starts again."""

import tempfile
from pathlib import Path

import docker
import pytest

from dmsweb.testbed.engine import NETWORK, repair_network_store
from tests.support.own_engine import run_own_engine


@pytest.mark.xdist_group("own-engine")
def test_an_engine_killed_within_the_removal_of_a_network_starts_again() -> None:
    # The names of its sockets have a hundred characters at most.
    folder = Path(tempfile.mkdtemp(prefix="dms-engine-"))
    with run_own_engine(folder) as engine:
        client = docker.DockerClient(base_url=engine.address)
        client.networks.create("half")
        client.networks.create("whole")
        client.close()
        engine.end()
        store = folder / "data" / "network" / "files" / "local-kv.db"
        before = store.read_bytes()
        assert repair_network_store(before) == before
        # As the engine writes it on the way.
        text = next(one.group() for one in NETWORK.finditer(before) if b'"name":"half"' in one.group())
        halfway = text.replace(b'"inDelete":false', b'"inDelete":true ').replace(
            b'"ipamV4Info"', b'"ipamV4Gone"'
        )
        store.write_bytes(before.replace(text, halfway))
        engine.start()
        assert b"reservePools" in (folder / "engine.log").read_bytes()
        client = docker.DockerClient(base_url=engine.address)
        assert {network.name for network in client.networks.list()} == {"bridge", "host", "none", "whole"}
        client.close()
