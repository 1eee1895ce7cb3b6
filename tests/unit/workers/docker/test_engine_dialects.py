"""What differs between engines: their traits, and archives for Podman."""

import io
import tarfile
from pathlib import Path, PurePosixPath

from hypothesis import given, seed
from hypothesis import strategies as st

from node.images.rules import Layer
from node.machines.rules.engines import EngineTraits
from workers.docker.podman import normalize_path_stat, split_archive_by_mount
from workers.images.inventory import scale_layer_sizes

STORE = {"DockerRootDir": "/docker", "DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]}
PATHS = st.lists(st.sampled_from(["a", "b", "é" * 60]), min_size=1, max_size=3).map("/".join)


def test_data_folders_include_the_containerd_store_of_the_machine(tmp_path: Path) -> None:
    settings = tmp_path / "config.toml"
    machines = {"Containerd": {"Address": "/run/containerd/containerd.sock"}}
    assert EngineTraits.from_engine_info({}, STORE | machines).list_data_folders(settings) == (
        "/docker",
        "/var/lib/containerd",
    )
    settings.write_text('version = 2\nroot = "/large/containerd"\n')
    assert EngineTraits.from_engine_info({}, STORE | machines).list_data_folders(settings) == (
        "/docker",
        "/large/containerd",
    )
    own = {"Containerd": {"Address": "/var/run/docker/containerd/containerd.sock"}}
    assert EngineTraits.from_engine_info({}, STORE | own).list_data_folders(settings) == ("/docker",)
    assert EngineTraits.from_engine_info({}, {"DockerRootDir": "/docker"} | machines).list_data_folders(
        settings
    ) == ("/docker",)


def test_podman_knows_the_gpus_of_nvidias_cdi_file(tmp_path: Path) -> None:
    devices = (
        'devices:\n- containerEdits:\n    hooks: [{hookName: createContainer}]\n  name: "0"\n- name: GPU-1a\n'
    )
    (tmp_path / "nvidia.yaml").write_text(f"{devices}kind: nvidia.com/gpu\n")
    (tmp_path / "other.json").write_text('{"kind": "example.com/card", "devices": [{"name": "1"}]}')
    assert EngineTraits(podman=True).list_nvidia_cdi_names([tmp_path]) == {"0", "GPU-1a"}
    assert not EngineTraits().list_nvidia_cdi_names([tmp_path])


def test_the_layers_of_the_containerd_store_add_up_to_the_image() -> None:
    assert scale_layer_sizes([Layer("a", 100), Layer("b", 200)], 601) == (Layer("a", 200), Layer("b", 401))


def test_path_stat_drops_a_link_target_that_is_the_file_itself() -> None:
    assert normalize_path_stat("/etc/", {"linkTarget": "/etc"})["linkTarget"] == ""
    assert normalize_path_stat("/etc", {"linkTarget": ""})["linkTarget"] == ""
    assert normalize_path_stat("/bin/sh", {"linkTarget": "/bin/busybox"})["linkTarget"] == "/bin/busybox"


@seed(35)
@given(st.lists(st.tuples(PATHS, st.none() | st.binary(max_size=600))), st.lists(PATHS))
def test_each_entry_of_an_archive_goes_to_its_innermost_mount(
    files: list[tuple[str, bytes | None]], mounted: list[str]
) -> None:
    top, whole = PurePosixPath("/top"), io.BytesIO()
    with tarfile.open(fileobj=whole, mode="w") as tar:
        for name, content in files:
            entry = tarfile.TarInfo(name)
            entry.type = tarfile.DIRTYPE if content is None else tarfile.REGTYPE
            entry.size, entry.uid = len(content or b""), 70
            tar.addfile(entry, io.BytesIO(content or b""))
    mounts, arrived = [top / name for name in mounted], []
    for folder, chunks in split_archive_by_mount([whole.getvalue()], top, mounts):
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
            for entry in tar:
                path, file = folder / entry.name, tar.extractfile(entry)
                holders = [*path.parents, *[path] * entry.isdir()]
                assert not [mount for mount in mounts if folder in mount.parents and mount in holders]
                arrived.append((path, file and file.read(), entry.uid))
    assert arrived == [(top / name, content, 70) for name, content in files]
