"""A kept container that gets other GPUs, ports or secrets is replaced, and the new one has its files."""

import socket
import uuid
from dataclasses import replace

import pytest

from deployments.ensemble.model import KeySpec
from deployments.rules.ports import PortBinding
from workers.executors.base import ExecutorError
from workers.executors.order import Mount
from workers.secrets.delivery import SSH, build_key_copies

COUNT = "echo x >> /starts; grep -c x /starts"
# The first start changes the image's files in every way. Each start then describes them.
CHANGE = r"""if [ ! -e /w ]; then
  mkdir -p /w/empty; cd /w; echo data > a; ln a /etc/hard; ln -s /nowhere link; mkfifo pipe
  echo odd > "$(printf 'n\377\342\202')"; echo long > $(seq -s - 60); chmod 4750 a; chown 7:8 empty
  echo more >> /given; rm /gone /lab/file; rm -r /lab/tree /lab/folder /lab/emptied
  echo file > /lab/folder; mkdir /lab/emptied; chmod 700 /lab
fi
find /w /lab /given /gone /etc/hard 2>/dev/null | sort | while read -r path; do
  stat -c '%N %F %a %u:%g' "$path"; [ ! -f "$path" ] || { stat -c '%h %Y' "$path"; cat "$path"; }
done"""


def attempt(rig, number, script=COUNT, *, port=0, params=None, **changes):
    """Return a request with a public port of its own, which its variables name."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = port or probe.getsockname()[1]
    params = {"keep_container": True, "environment": [f"DMS_WEB_PORT_80={port}"]} | (params or {})
    changes = {"ports": (PortBinding(public=port, private=80),), "type": "service"} | changes
    return rig.request("sh", "-c", script, params=params, attempt=number, **changes)


def ran(rig, request):
    rig.docker.start(request)
    rig.ended(request.execution_id)
    return b"".join(rig.docker.read_logs(request.execution_id, stream="both")).decode(errors="replace")


def containers(rig, client):
    return client.api.containers(all=True, filters={"label": f"dms.node={rig.node}"})


@pytest.fixture
def image(rig, docker_client):
    """An image with files to delete, a link to a folder, and a volume."""
    script = """mkdir -p /lab/tree/deep /lab/folder /lab/emptied /real; ln -s real /linked
    touch /lab/file /lab/stays /lab/tree/deep/a /lab/folder/a /lab/emptied/a"""
    made, _ = rig.run("sh", "-c", script, type="service")
    name = f"dms-test/carried-{uuid.uuid4().hex}"
    docker_client.api.commit(containers(rig, docker_client)[0]["Id"], name, "1", changes="VOLUME /unnamed")
    rig.docker.remove(made.execution_id)
    key = docker_client.images.get(f"{name}:1").id
    yield f"{name}:1"
    rig.clean(docker_client)
    docker_client.images.remove(key, force=True)


@pytest.mark.engines
def test_every_kind_of_file_change_survives_two_container_replacements(rig, image):
    files = [{"path": path, "content": "first\n"} for path in ("/given", "/gone")]
    asked = {"params": {"image": image, "files": files}, "default_rights": True}
    first, *later = (ran(rig, attempt(rig, number, CHANGE, **asked)) for number in (1, 2, 3))
    assert ("4750" in first, "7:8" in first, "/lab/file" in first) == (True, True, False)
    assert later == [first, first]


def test_volumes_keep_their_files_and_modes_also_behind_a_link(rig, image, tmp_path):
    (volume := tmp_path / "volume").mkdir()
    volume.chmod(0o777)
    (secret := tmp_path / "secret").write_text("x\n")
    mounts = (Mount(volume, "/linked/data"), Mount(secret, "/linked/secret", read_only=True))
    script = (
        "echo x | tee -a /real/data/a >> /unnamed/a; cat /real/data/a /unnamed/a /real/secret | grep -c x"
    )
    said = [
        ran(rig, attempt(rig, number, script, params={"image": image}, mounts=mounts)) for number in (1, 2)
    ]
    assert (said, volume.stat().st_mode & 0o777) == (["3\n", "5\n"], 0o777)


def test_a_start_that_fails_leaves_the_old_container(rig):
    ran(rig, attempt(rig, 1))
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ExecutorError, match="in use"):
        rig.docker.start(attempt(rig, 2, port=taken.getsockname()[1]))
    with pytest.raises(ExecutorError, match="more than its disk"):
        rig.docker.start(attempt(rig, 3, disk_bytes=1))
    assert ran(rig, attempt(rig, 4)) == "2\n"


def die(*_):
    raise SystemExit


@pytest.mark.parametrize("goes_on", ["the next attempt"])
def test_a_worker_that_dies_during_the_copy_loses_nothing(rig, docker_client, goes_on):
    ran(rig, attempt(rig, 1))
    second = attempt(rig, 2)
    with pytest.raises(SystemExit):
        rig.docker.start(replace(second, cancelled=die))
    assert len(containers(rig, docker_client)) == 2
    assert ran(rig, second if goes_on == "the same attempt" else attempt(rig, 3)) == "2\n"
    assert len(containers(rig, docker_client)) == 1


@pytest.mark.engines
@pytest.mark.parametrize("afterwards", ["rm /lab/file /real/token"])
def test_secrets_and_keys_are_rewritten_in_the_replacement_container(rig, image, afterwards):
    # One replaces a file of the image, and one lies behind a link.
    paths = ("/lab/file", "/linked/token")
    script = f"{COUNT}; cat {' '.join(paths)} /root/.ssh/authorized_keys; {afterwards}"
    for number, value in enumerate(("old", "new"), 1):
        request = attempt(
            rig,
            number,
            script,
            params={"image": image, "files": [{"path": path, "content": f"{value}\n"} for path in paths]},
            copies=build_key_copies([KeySpec(type=SSH, secret="key")], {"key": value.encode()}, "lab"),
            secret_places=frozenset({*paths, SSH}),
        )
        assert ran(rig, request).split() == [str(number), value, value, value, "dms:lab"]
