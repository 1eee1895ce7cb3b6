"""The node asks for labels on its own folders only. The engine is real, but its report of SELinux is simulated."""

import pytest
from docker import APIClient

from workers.docker.executor import DockerExecutor
from workers.executors.order import Mount
from workers.volumes.folders import prepare_volume_mounts


@pytest.fixture
def enable_selinux(rig, monkeypatch):
    """Return a function that turns SELinux on. It returns a list that collects the `Binds` of new containers."""
    info, create = APIClient.info, APIClient.create_container_from_config
    binds = []

    def record_binds(client, document, *arguments, **options):
        binds.extend(document["HostConfig"].get("Binds", ()))
        return create(client, document, *arguments, **options)

    def enable():
        monkeypatch.setattr(
            APIClient, "info", lambda client: info(client) | {"SecurityOptions": ["name=selinux"]}
        )
        monkeypatch.setattr(APIClient, "create_container_from_config", record_binds)
        rig.docker = DockerExecutor(rig.node, rig.home, bind_address="127.0.0.1")
        return binds

    return enable


def make_volume(rig, name):
    return prepare_volume_mounts([{"name": name}], home=rig.home, owner_did="did:key:owner", allowances=())[
        0
    ].source


def test_only_own_folders_are_relabelled(rig, enable_selinux, tmp_path_factory):
    binds = enable_selinux()
    data, inputs, odd = (make_volume(rig, name) for name in ("data", "inputs", "odd"))
    host = tmp_path_factory.mktemp("host")
    mounted = (
        Mount(data, "/data"),
        Mount(inputs, "/in", read_only=True),
        Mount(odd, "/a:b"),
        Mount(host, "/host"),
    )
    rig.run("touch", "/data/x", "/a:b/x", "/host/x", "/in/x", mounts=mounted)
    assert [(mount.source / "x").exists() for mount in mounted] == [True, False, True, True]
    assert binds[:3] == [f"{data}:/data:rw,z", f"{inputs}:/in:ro,z", f"{odd}:/dev/.relabel-2:ro,z"]
    job_init_binds = [bind.partition(":")[2] for bind in binds[3:]]
    assert job_init_binds == ["/.dms/init/runtime:ro,z", "/.dms/init/marker:rw,z"]
