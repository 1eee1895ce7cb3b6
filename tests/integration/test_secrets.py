"""Secrets on this site and on a joined one: the workload gets them, and nobody else finds the values anywhere."""

import json
from contextlib import closing
from pathlib import Path
from typing import Any

import docker

from tests.support.live.secret_leaks import KEY, VALUE, find_leaking_files
from tests.support.multisite.deployments import WEB, deploy, get_peer_id, shut_down, write_ensemble
from tests.support.services import wait_for
from tests.support.testbed import Bed

# The value comes in two pieces, which nobody must see either.
SCRIPT = (
    "stat -c '%a' /run/secrets/key ~/.ssh ~/.ssh/authorized_keys /etc/signing; cat ~/.ssh/authorized_keys; "
    'cmp /etc/signing /run/secrets/key; cat /run/secrets/key; echo "is $TOKEN"; '
    'printf "%s" "$${TOKEN%test}"; sleep 1; echo test; echo "$TOKEN" >&2'
)
SHOWN = "444\n700\n600\n600\nssh-ed25519 AAAA me dms:job\n***\n***\n***\nis ***\n***\n"


def ensemble(peer: str) -> dict[str, Any]:
    execution = {
        "type": "docker",
        "image": "dms.local/base:1",
        "cmd": ["sh", "-c", SCRIPT],
        "environment": ["TOKEN=${secret:TOKEN}"],
        "files": [{"path": "/run/secrets/key", "secret": "KEY"}],
    }
    resources = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    job: dict[str, Any] = {
        "type": "task",
        "executor": "docker",
        "resources": resources,
        "execution": execution,
    }
    job["keys"] = [
        {"type": "ssh", "file": "ssh-ed25519 AAAA me"},
        {"type": "gpg", "secret": "KEY", "dest": "/etc/signing"},
    ]
    return {"allocations": {"job": job}, "nodes": {"there": {"allocations": ["job"], "peer": peer}}}


def test_secret_values_reach_only_the_workload(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    assert one.cli("secrets", "set", "TOKEN", stdin=f"{VALUE}\n").stdout == "TOKEN is stored\n"
    (tmp_path / "key").write_text(KEY)
    one.cli("secrets", "set", "KEY", "--file", str(tmp_path / "key"))
    key = deploy(one, write_ensemble(tmp_path, ensemble(get_peer_id(two))))["id"]
    wait_for(lambda: one.json("show", key)["status"] == "Completed", what="its end", timeout_s=60)
    assert one.json("show", key)["allocations"][0]["exit_code"] == 0
    assert one.cli("logs", key, "--stream", "stdout").stdout == SHOWN
    assert one.cli("logs", key, "--stream", "stderr").stdout == "***\n"
    assert VALUE not in json.dumps([one.read(f"/deployments/{key}/"), one.json("show", key)])
    audit = json.dumps([site.read("/audit/", limit=200) for site in (one, two)])
    assert VALUE not in audit and "secret/set" in audit
    for number, site in enumerate((one, two)):
        assert find_leaking_files(site, tmp_path / f"backup{number}") == []
    one.cli("secrets", "delete", "KEY")
    one.cli("secrets", "delete", "TOKEN")


def test_run_masks_secrets_except_in_redirected_standard_output(idle: Bed) -> None:
    one, two, _ = idle.sites
    one.cli("secrets", "set", "TOKEN", stdin=VALUE)
    command = (
        "run",
        "-e",
        "T=${secret:TOKEN}",
        "dms.local/base:1",
        "--",
        "sh",
        "-c",
        'echo "$T"; echo $T >&2; cat',
    )
    try:
        done = one.cli(*command, stdin="data\n")
        assert (done.stdout, VALUE in done.stderr, "***" in done.stderr) == (f"{VALUE}\ndata\n", False, True)
        one.cli("drain")
        done = one.cli(*command, stdin="data\n")  # on another site
        assert (done.stdout, VALUE in done.stderr, "***" in done.stderr) == (f"{VALUE}\ndata\n", False, True)
    finally:
        one.cli("drain", "--off")
        one.cli("secrets", "delete", "TOKEN", "--force")


def test_set_with_restart_gives_a_service_on_another_site_the_new_value(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    one.cli("secrets", "set", "ROTATED", stdin=VALUE)
    execution = {
        "type": "docker",
        "image": "dms.local/base:1",
        "cmd": ["sh", "-c", "trap exit TERM; sleep 600 & wait"],
        "environment": ["T=${secret:ROTATED}"],
    }
    tree = {
        "allocations": {"web": WEB | {"execution": execution}},
        "nodes": {"there": {"allocations": ["web"], "peer": get_peer_id(two)}},
    }
    key = deploy(one, write_ensemble(tmp_path, tree))["id"]
    with closing(docker.DockerClient(base_url=two.docker)) as engine:

        def list_values() -> list[str]:
            """Ask the engine, because logs mask the values."""
            containers = engine.containers.list(
                filters={"label": f"dms.deployment={key}"}, ignore_removed=True
            )
            variables = (entry for container in containers for entry in container.attrs["Config"]["Env"])
            return [entry.removeprefix("T=") for entry in variables if entry.startswith("T=")]

        assert list_values() == [VALUE]
        assert "restarting" in one.cli("secrets", "set", "ROTATED", "--restart", stdin=f"{VALUE}-2").stdout
        wait_for(lambda: list_values() == [f"{VALUE}-2"], what="the new value", timeout_s=60)
    shut_down(one, key)
    one.cli("secrets", "delete", "ROTATED", "--force")
