"""What no way in lets pass: forbidden options by three ways, and malformed requests."""

import json
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.envelopes import Signer, make_rest_client
from tests.support.rotation import rotate
from tests.support.site import Site

NEW = "/dms/node/deployment/new"

# One line of an execution or of an allocation: where it stands, what it is called, and what would enable it.
FORBIDDEN: tuple[tuple[str, Any, str], ...] = (
    ("privileged", True, "privileged"),
    ("network_mode", "host", "host_namespaces"),
    ("pid", "host", "host_namespaces"),
    ("ipc", "host", "host_namespaces"),
    ("uts", "host", "host_namespaces"),
    ("devices", ["/dev/kmsg:/dev/kmsg"], "devices"),
    ("cap_add", ["SYS_ADMIN"], "kernel_capabilities"),
    ("security_opt", ["seccomp=unconfined"], "security_options"),
    ("volumes", ["/var/run/docker.sock:/var/run/docker.sock"], "docker_socket"),
    ("volumes", ["/etc:/host"], "host_paths"),
)
IDS = [f"{name}-{allowance}" for name, _, allowance in FORBIDDEN]


def ensemble(name: str, value: Any) -> dict[str, Any]:
    execution: dict[str, Any] = {"type": "docker", "image": "dms.local/base:1", "cmd": ["true"]}
    allocation: dict[str, Any] = {
        "type": "task",
        "executor": "docker",
        "resources": {"cpu": {"cores": 0.25}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}},
        "execution": execution,
    }
    (allocation if name == "volumes" else execution)[name] = value
    return {"allocations": {"evil": allocation}, "nodes": {"here": {"allocations": ["evil"]}}}


@pytest.fixture(scope="module")
def root(site: Site) -> Signer:
    return Signer.of_node(site)


@pytest.fixture(scope="module")
def http(site: Site) -> Any:
    with make_rest_client(site, site.token) as client:
        yield client


def deployments(http: httpx.Client) -> int:
    return int(http.get("/deployments/").json()["total"])


def named(problem: dict[str, Any], name: str, allowance: str) -> None:
    """Check that a refusal names the option, where it stands, and how the node's owner would enable it."""
    assert problem["type"] == "urn:dms:problem:confinement"
    assert problem["status"] == 403
    errors = {error["check"]: error for error in problem["errors"]}
    error = errors[f"confinement.{allowance}"]
    assert error["path"].startswith("allocations.evil.")
    assert name.removesuffix("s") in error["path"]
    assert f"./dms machines allow {allowance} " in error["hint"]


@pytest.mark.parametrize(
    ("name", "value", "allowance"), rotate(FORBIDDEN, 2, others=pytest.mark.soak), ids=IDS
)
def test_forbidden_option_is_refused_by_every_interface(
    http: httpx.Client, site: Site, root: Signer, tmp_path: Path, name: str, value: Any, allowance: str
) -> None:
    before = deployments(http)
    document = ensemble(name, value)
    answer = http.post(NEW, json={"Ensemble": document})
    assert answer.status_code == 403, answer.text
    assert answer.headers["content-type"] == "application/problem+json"
    named(answer.json(), name, allowance)
    named(root.invoke(root.envelope(NEW, {"Ensemble": document})), name, allowance)
    file = tmp_path / "evil.json"
    file.write_text(json.dumps(document))
    done = site.cli("deploy", "-f", str(file), "--json", check=False)
    assert done.returncode == 1
    named(json.loads(done.stdout), name, allowance)
    assert deployments(http) == before


def deep(levels: int) -> bytes:
    return b'{"Ensemble":' + b"[" * levels + b"]" * levels + b"}"


def test_oversized_request_body_is_refused(http: httpx.Client) -> None:
    for path in (NEW, "/public/hello", "/actor/invoke"):
        answer = http.post(path, content=b" " * (4 << 20), headers={"Content-Type": "application/json"})
        assert answer.status_code in (400, 413), path
        assert answer.headers["content-type"] == "application/problem+json"
    large = json.dumps({"Ensemble": "# " + "x" * (2 << 20)}).encode()
    answer = http.post(NEW, content=large, headers={"Content-Type": "application/json"})
    assert answer.status_code in (400, 413)
    assert answer.json()["detail"]


def test_malformed_envelopes_are_refused(root: Signer) -> None:
    for body in (b"", b"{", b"[]", b"null", b'"x"', b'{"nonce": 1e400}', b"{}", deep(20_000), b"\xff"):
        for verb in ("send", "invoke", "broadcast"):
            answer = root.post(verb, body)
            assert 400 <= answer.status_code < 500, (verb, body[:40], answer.text)
            assert answer.headers["content-type"] == "application/problem+json"
    hurt = root.invoke(root.envelope(NEW, {"Ensemble": "nul \x00"}))
    assert hurt["status"] == 400
