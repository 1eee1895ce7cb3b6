"""Compose files to ensembles: what is carried, what is said to be lost, and that the result always validates."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from deployments.bids.rules.request import RequestedEnsemble
from deployments.compose.notes import Translation
from deployments.compose.project.dotenv import read_dotenv
from deployments.compose.project.interpolation import InterpolationError, interpolate
from deployments.compose.translation import translate_compose
from deployments.ensemble.parse import parse_ensemble
from dmsweb.client.uploads.compose import translate_compose_files
from tests.support.deployments.compose_translation import FakePacks, FakeSources, get_allocation_spec
from tests.support.examples import count_examples
from tests.support.require import ROOT

pytestmark = pytest.mark.ci

SAMPLES = Path(os.environ.get("DMS_SHARED") or ROOT.parent / "shared") / "ensembles" / "compose"
OWN = sorted((ROOT / "examples" / "compose").glob("*.yaml"))


def of(text: str, **options: Any) -> Translation:
    done = translate_compose(text, **({"project": "shop"} | options))
    assert done.text is not None, done.errors
    again = parse_ensemble(done.text)
    assert again.ensemble == done.ensemble
    assert not [problem for problem in again.warnings if "your own site" not in problem.message], (
        again.warnings
    )
    return done


def service(body: str, **options: Any) -> Translation:
    return of(
        "services:\n  web:\n    image: nginx:1\n" + "".join(f"    {line}\n" for line in body.splitlines()),
        **options,
    )


def lost(done: Translation) -> dict[str, int]:
    return {problem.path: problem.line for problem in done.not_carried}


@pytest.mark.parametrize("file", OWN, ids=lambda file: file.stem)
def test_larger_examples_translate_with_line_numbers_for_every_note(file: Path) -> None:
    done = of(file.read_text(), environ={})
    assert len(done.ensemble.allocations) >= 4  # type: ignore[union-attr]
    assert all(problem.line for problem in (*done.not_carried, *done.assumed))


@pytest.mark.skipif(not SAMPLES.is_dir(), reason=f"no shared data in {SAMPLES}: set DMS_SHARED")
@pytest.mark.parametrize("name", ["complex-service", "resources", "simple-web", "web-and-db"])
def test_real_world_files_list_each_untranslated_line_in_the_output(name: str) -> None:
    done = of((SAMPLES / f"{name}.yaml").read_text(), environ={})
    assert all(f"line {problem.line}: " in str(done.text) for problem in done.not_carried)


def nodes(done: Translation) -> dict[str, tuple[str, ...]]:
    assert done.ensemble is not None
    return {name: node.allocations for name, node in done.ensemble.nodes.items()}


def test_project_is_one_node_even_if_its_services_are_unrelated() -> None:
    done = of("services: {proxy: {image: a}, app: {image: b, scale: 2}}")
    assert nodes(done) == {"node1": ("proxy", "app-1", "app-2")}


def test_x_dms_assigns_services_to_separate_nodes() -> None:
    done = of(
        """
services:
  web: {image: a, depends_on: [db], volumes: ["data:/a"]}
  db: {image: b, volumes: ["data:/b:ro"]}
  talker: {image: c, environment: {URL: "redis://cache:6379/0", DB: db}, x-dms: {node: far}}
  cache: {image: d, x-dms: {node: far}}
"""
    )
    assert nodes(done) == {"node1": ("web", "db"), "far": ("talker", "cache")}
    assert get_allocation_spec(done).depends_on == ("db",)
    assert (
        get_allocation_spec(done, "db").volumes[0].src,
        get_allocation_spec(done, "db").volumes[0].read_only,
    ) == ("shop_data", True)
    assert not done.not_carried


@pytest.mark.parametrize(
    ("members", "said"),
    [
        ("x-dms: {node: far}, network_mode: 'service:a'", "which is in another group"),
        ("x-dms: {node: far}, volumes: ['data:/b']", "shares the volume data"),
        ("x-dms: {node: far away}", "no name of a node"),
        ("x-dms: {nodes: far}", "not a field"),
        ("x-dms: {spread: maybe}", "no switch"),
        ("x-dms: {location: {accept: [EU]}}", "a location is a map"),
        ("x-dms: {location: {accept: [{continent: Mu}]}}", "continent"),
        ("x-dms: {group: true}, network_mode: host", "an address of its own"),
    ],
)
def test_invalid_node_assignment_is_refused_with_its_line(members: str, said: str) -> None:
    done = translate_compose(
        f"services:\n  a: {{image: x, volumes: ['data:/a']}}\n  b: {{image: x, {members}}}\n"
    )
    assert [(error.line, said in error.message) for error in done.errors] == [(3, True)], done.errors


def test_commands_and_environment_variables_are_translated() -> None:
    done = service(
        """command: serve --name "two words" $$HOME
entrypoint: ["/bin/sh", "-c"]
working_dir: /srv
user: "1000"
env_file: [web.env, {path: missing.env, required: false}]
environment:
  - A=${X:-one}
  - B
  - C
  - FROM_FILE=mine
  - discovery.type=one
  - bad name=1
""",
        environ={"B": "two"},
        files={"web.env": "FROM_FILE=theirs\nexport D='four # no'  \n"}.get,
    )
    params = get_allocation_spec(done).workload.document()
    assert params["cmd"] == ["serve", "--name", "two words", "$HOME"]
    assert params["entrypoint"] == ["/bin/sh", "-c"]
    assert (params["working_directory"], params["user"]) == ("/srv", "1000")
    assert sorted(params["environment"]) == [
        "A=one",
        "B=two",
        "D=four # no",
        "FROM_FILE=mine",
        "discovery.type=one",
    ]
    said = [problem.message for problem in done.not_carried]
    assert any(text.startswith("C takes") for text in said)
    assert any("bad name" in text for text in said)


@pytest.mark.parametrize(
    ("member", "root"),
    [
        ("env_file: gone", ""),
        ("label_file: gone", ""),
        ("secrets: [gone]", "secrets: {gone: {file: ./key}}"),
        ("configs: [gone]", "configs: {gone: {environment: UNSET}}"),
        ("secrets: [gone]", ""),
    ],
)
def test_service_with_a_missing_input_is_refused(member: str, root: str) -> None:
    (error,) = translate_compose(f"services: {{web: {{image: a, {member}}}}}\n{root}").errors
    assert "gone" in error.message


def test_missing_input_that_no_active_service_uses_is_no_error() -> None:
    services = "{web: {image: a}, debug: {image: a, profiles: [p], env_file: gone}}"
    assert not translate_compose(f"services: {services}\nsecrets: {{gone: {{file: ./key}}}}").errors


def test_escaped_shell_variables_are_not_interpolated() -> None:
    done = service('command: ["sh", "-c", "echo $${HOME:-x}"]')
    assert get_allocation_spec(done).workload.document()["cmd"][2] == "echo ${HOME:-x}"


def test_port_forms_are_translated_or_reported() -> None:
    done = service(
        """ports:
  - "80:80"
  - "20000-20001:90-91/udp"
  - 3000
  - "127.0.0.1:20005:5"
  - {target: 443, published: "20443", protocol: tcp}
  - "20443:444"
  - "1:1/sctp"
"""
    )
    ports = [(p.public, p.private, p.protocol) for p in done.ensemble.nodes["node1"].ports]  # type: ignore[union-attr]
    assert ports == [
        (0, 80, "tcp"),
        (20000, 90, "udp"),
        (20001, 91, "udp"),
        (0, 3000, "tcp"),
        (20005, 5, "tcp"),
        (20443, 443, "tcp"),
        (0, 444, "tcp"),
    ]
    expected = {0: 5, 5: 10, 6: 11}
    assert {int(path.split("[")[1][:-1]): line for path, line in lost(done).items()} == expected


def test_volume_forms_are_translated_or_reported() -> None:
    done = service(
        """volumes:
  - ./data:/data
  - /srv/host:/host:ro
  - ./nginx.conf:/etc/nginx.conf
  - /anonymous
  - {type: volume, source: named, target: /named, read_only: true}
  - {type: tmpfs, target: /tmp}
  - /var/run/docker.sock:/var/run/docker.sock
"""
    )
    found = {
        volume.mount_destination: (volume.src, volume.read_only)
        for volume in get_allocation_spec(done).volumes
    }
    assert found == {
        "/data": ("shop_data", False),
        "/host": ("/srv/host", True),
        "/named": ("shop_named", True),
        "/var/run/docker.sock": ("/var/run/docker.sock", False),
    }
    assert get_allocation_spec(done).workload.document()["unnamed_volumes"] == ["/anonymous"]
    assert len(lost(done)) == 4


def test_anonymous_volume_becomes_an_unnamed_volume_where_possible() -> None:
    done = service("volumes: [/a/, /a, {type: volume, target: /b}]")
    assert get_allocation_spec(done).workload.document()["unnamed_volumes"] == ["/a", "/b"]
    assert list(lost(done)) == ["services.web.volumes[1]"]


def test_read_only_host_folder_needs_only_a_read_only_allowance() -> None:
    done = service("volumes: ['/srv/a:/a:ro', '/srv/b:/b']")
    assert [note.hint.partition(",")[0] for note in done.not_carried] == [
        "./dms machines allow host_paths /srv/a:ro",
        "./dms machines allow host_paths /srv/b",
    ]


def test_health_checks_keep_their_timings() -> None:
    done = service(
        """healthcheck:
  test: ["CMD-SHELL", "curl -f localhost || exit 1"]
  interval: 1m30s
  timeout: 10s
  retries: 5
  start_period: 40s
"""
    )
    check = get_allocation_spec(done).healthcheck
    assert check.exec == ("sh", "-c", "curl -f localhost || exit 1")
    assert check.on_unhealthy == "keep"  # in compose a failing check ends nothing
    second = 10**9
    assert (check.interval_ns, check.timeout_ns, check.retries, check.start_period_ns) == (
        90 * second,
        10 * second,
        5,
        40 * second,
    )
    assert not done.not_carried
    assert get_allocation_spec(service('healthcheck: {test: ["NONE"]}')).healthcheck.type == "none"
    assert (
        get_allocation_spec(service("healthcheck: {disable: true, interval: 3s}")).healthcheck.type == "none"
    )
    assert get_allocation_spec(service("healthcheck: {disable: false}")).healthcheck is None
    assert get_allocation_spec(service("healthcheck: {interval: 3s}")).healthcheck.type == "image"
    assert get_allocation_spec(service("healthcheck: {test: x}")).healthcheck.timeout_ns == 30 * second


@pytest.mark.parametrize(
    ("text", "recovery", "most"),
    [
        ("no", "stay_down", None),
        ('"no"', "stay_down", None),
        ("always", "one_for_one", 1_000_000),
        ("unless-stopped", "one_for_one", 1_000_000),
        ("on-failure", "one_for_one", 1_000_000),
        ("on-failure:4", "one_for_one", 4),
    ],
)
def test_restart_policy_maps_to_failure_recovery(text: str, recovery: str, most: int | None) -> None:
    found = get_allocation_spec(service(f"restart: {text}"))
    assert found.failure_recovery == recovery
    assert (found.restart and found.restart.max) == most


@pytest.mark.parametrize(
    ("compose", "ours"),
    [("always", "always"), ("never", "never"), ("if_not_present", "missing"), ("every_12h", "always")],
)
def test_pull_policy_is_translated(compose: str, ours: str) -> None:
    assert get_allocation_spec(service(f"pull_policy: {compose}")).workload.document()["pull_policy"] == ours


def test_deploy_restart_policy_and_resources_are_translated() -> None:
    found = get_allocation_spec(
        service(
            """deploy:
  restart_policy: {condition: on-failure, max_attempts: 2, delay: 3s, window: 1m}
  resources:
    limits: {cpus: "1.5", memory: 512M}
    reservations:
      devices:
        - {driver: nvidia, count: 2, capabilities: [gpu]}
        - {driver: nvidia, device_ids: ["3", "GPU-1"], capabilities: [gpu]}
"""
        )
    )
    restart = found.restart
    assert (restart.max, restart.backoff_s, restart.within_s) == (2, 3, 60)
    assert (found.resources.cpu_centicores, found.resources.ram_bytes) == (150, 512 << 20)
    assert [(gpu.vendor, gpu.index, gpu.uuid) for gpu in found.resources.gpus] == [
        ("NVIDIA", None, ""),
        ("NVIDIA", None, ""),
        ("NVIDIA", 3, ""),
        ("NVIDIA", None, "GPU-1"),
    ]


def test_service_awaited_until_completion_becomes_a_task() -> None:
    done = of(
        """
services:
  app: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {image: b, restart: "on-failure:3"}
"""
    )
    assert (get_allocation_spec(done, "migrate").type, get_allocation_spec(done, "migrate").retry) == (
        "task",
        3,
    )
    assert get_allocation_spec(done, "migrate").ready_when == "completed"
    assert (get_allocation_spec(done, "app").type, get_allocation_spec(done, "app").depends_on) == (
        "service",
        ("migrate",),
    )
    assert not done.not_carried


def test_replicas_get_their_own_names_and_the_service_alias() -> None:
    done = of(
        """
services:
  web: {image: a, depends_on: [api], ports: ["20001:80"], environment: {API: "http://api/"}}
  api: {image: b, deploy: {replicas: 2}, ports: ["20002:80"]}
"""
    )
    assert get_allocation_spec(done).depends_on == ("api-1", "api-2")
    assert [aliases(done, name) for name in ("api-1", "api-2")] == [["api"], ["api"]]


def test_invalid_service_names_are_corrected_and_reported() -> None:
    done = of("services:\n  my_db:\n    image: a\n  My-DB:\n    image: b\n")
    assert set(done.ensemble.allocations) == {"my-db", "My-DB-2"}  # type: ignore[union-attr]
    assert [problem.line for problem in done.not_carried] == [2, 4]


def aliases(done: Translation, name: str) -> list[str]:
    return list(get_allocation_spec(done, name).workload.document().get("network_aliases", ()))


def test_a_service_is_found_by_every_name_that_the_file_gives_it() -> None:
    done = of(
        """
services:
  web: {image: a, environment: {HOST: main-db}, links: ["db:mysql", events_db]}
  events_db: {image: c}
  db: {image: b, container_name: shop_db_1, networks: {default: {aliases: [main-db, other]}}}
"""
    )
    assert aliases(done, "db") == ["shop_db_1", "main-db", "other"]
    # Another service may call another database by the same name.
    assert get_allocation_spec(done, "web").workload.document()["links"] == ["db:mysql"]
    assert aliases(done, "events-db") == ["events_db"]
    assert set(get_allocation_spec(done, "web").depends_on) == {"db", "events-db"}


def test_container_options_are_carried_over_with_compose_defaults() -> None:
    done = service(
        """shm_size: 512mb
stop_grace_period: 1m30s
stop_signal: SIGINT
read_only: true
hostname: box
tmpfs: ["/run", "/tmp:size=64m"]
ulimits: {nofile: {soft: 1024, hard: 4096}, memlock: -1}
extra_hosts: ["there:10.0.0.5", "host.docker.internal:host-gateway"]
"""
    )
    assert not done.not_carried
    params = get_allocation_spec(done).workload.document()
    assert {
        name: params[name] for name in params if name not in ("image", "restart_policy", "network_aliases")
    } == {
        "init": False,
        "keep_container": True,
        "shm_size": 512 << 20,
        "stop_grace_period": 90 * 10**9,
        "stop_signal": "SIGINT",
        "read_only": True,
        "hostname": "box",
        "tmpfs": ["/run", "/tmp:size=64m"],
        "ulimits": {"nofile": {"soft": 1024, "hard": 4096}, "memlock": {"soft": -1, "hard": -1}},
        "extra_hosts": ["there:10.0.0.5", "host.docker.internal:host-gateway"],
    }
    assert service("init: true").ensemble.allocations["web"].workload.document()["init"] is True


def test_selinux_labels_are_dropped_and_reported() -> None:
    done = service('security_opt: ["label=disable", "no-new-privileges:true"]')
    assert get_allocation_spec(done).workload.document()["security_opt"] == ["no-new-privileges:true"]
    assert [problem.message for problem in done.not_carried] == ["SELinux labels: those of the machine apply"]


def test_no_workload_gets_real_time_priority() -> None:
    done = service("ulimits: {rtprio: 99, nofile: 1024}")
    assert [problem.path for problem in done.not_carried] == ["services.web.ulimits.rtprio"]
    assert get_allocation_spec(done).workload.document()["ulimits"] == {
        "nofile": {"soft": 1024, "hard": 1024}
    }


def test_secret_outside_the_usual_folder_is_marked_as_confidential() -> None:
    done = of(
        "services: {web: {image: a, configs: [motd], secrets: [key, {source: key, target: /etc/key}]}}\n"
        "configs: {motd: {content: hi}}\nsecrets: {key: {file: key}}\n",
        files={"key": "k"}.get,
    )
    files = get_allocation_spec(done, "web").workload.files
    assert [file.path for file in files if file.confidential] == ["/etc/key"]


def test_files_configs_and_secrets_are_embedded_in_the_ensemble() -> None:
    beside = {"app.conf": "a = ${B}\n", "pages/index.html": "hello", "pages/sub/x.css": "", "key": "k"}
    done = of(
        """
services:
  web:
    image: a
    volumes: ["./app.conf:/etc/app.conf:ro", "./pages:/www:ro", "./data:/data"]
    configs: [{source: motd, target: /etc/motd}]
    secrets: [key]
configs: {motd: {content: hi}}
secrets: {key: {file: key}}
""",
        files=lambda name: beside.get(name.removeprefix("./")),
        folders=lambda name: ["index.html", "sub/x.css"] if name == "./pages" else [],
    )
    files = {
        file["path"]: file["content"]
        for file in get_allocation_spec(done, "web").workload.document()["files"]
    }
    assert files == {
        "/run/secrets/key": "k",
        "/etc/motd": "hi",
        "/etc/app.conf": "a = ${B}\n",
        "/www/index.html": "hello",
        "/www/sub/x.css": "",
    }
    assert [volume.mount_destination for volume in get_allocation_spec(done, "web").volumes] == ["/data"]


def test_mounted_files_and_folders_become_uploaded_bundles() -> None:
    volumes = '["./run:/run.sh", "./bin:/a/bin", "./bin:/b/bin:ro", "./site:/www:ro", "./config:/config"]'
    done = service(f"volumes: {volumes}", files={"./run": "#!/bin/sh"}.get, beside=FakePacks())
    packed = FakePacks().pack_path
    assert get_allocation_spec(done).workload.document()["files"] == [
        {"path": "/run.sh", "bundle": packed("./run"), "read_only": False},
        {"path": "/a/bin", "bundle": packed("./bin"), "read_only": False},
        {"path": "/b/bin", "bundle": packed("./bin")},
        {"path": "/www", "bundle": packed("./site")},
        {"path": "/config", "bundle": packed("./config")},
    ]
    # A folder that the service may change is a volume, which begins with the files.
    assert [volume.mount_destination for volume in get_allocation_spec(done).volumes] == ["/config"]
    *copies, note = done.not_carried
    assert ["own copy" in one.message for one in copies] == [True, True]
    assert "begins with its files" in note.message
    # A site of an earlier release would run it without its files.
    assert (
        done.ensemble is not None
        and "bundles" in RequestedEnsemble.from_ensemble(done.ensemble).nodes[0].features
    )


def test_build_context_becomes_an_uploaded_bundle() -> None:
    text = """
services:
  web:
    build: {context: ./app, args: [A=1, HOME, NONE], target: live, network: host, ssh: [default], cache_from: [x]}
    image: mine/web
  worker: {image: "mine/web:latest"}
  other: {build: {context: ./app, dockerfile: ../Other}}
"""
    done = translate_compose(
        text, environ={"HOME": "/me"}, files={"./app/../Other": "FROM x"}.get, beside=FakeSources()
    )
    digest = FakePacks().pack_path("./app")
    build = {"context": digest, "args": {"A": "1", "HOME": "/me"}, "target": "live", "network": "host"}
    assert get_allocation_spec(done, "web").workload.document()["build"] == build
    assert get_allocation_spec(done, "worker").workload.document()["build"] == build
    other = get_allocation_spec(done, "other").workload.document()
    assert (other["image"], other["build"]) == ("other", {"context": digest, "dockerfile_inline": "FROM x"})
    allow, ssh, cache = done.not_carried
    assert cache.path == "services.web.build.cache_from"
    assert "the machine's owner must allow it" in allow.message and "a build gets none" in ssh.message
    # A site of an earlier release would look for the image.
    assert done.ensemble is not None
    requested = RequestedEnsemble.from_ensemble(done.ensemble)
    assert {"builds", "bundles"} <= requested.nodes[0].features
    assert ("host_namespaces", "allocations.web.execution.params.build.network") in requested.nodes[
        0
    ].allowances
    (fault,) = translate_compose(
        "services: {web: {build: ./none, pull_policy: build}}", beside=FakeSources()
    ).errors
    assert "there is no folder ./none" in fault.message


@pytest.mark.parametrize(
    ("members", "lacking", "image", "policy"),
    [
        ("build: ./none, image: org/web", "no folder ./none", "org/web", None),
        ("build: ., image: org/web", "no file ./Dockerfile", "org/web", None),
        ("build: {dockerfile: other}", "no file ./other", "shop-web", "never"),
    ],
)
def test_without_its_dockerfile_a_service_runs_the_image(
    tmp_path: Path, members, lacking, image, policy
) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text(f"name: shop\nservices: {{web: {{{members}}}}}")
    done = translate_compose_files([str(file)], tmp_path)
    params = get_allocation_spec(done, "web").workload.document()
    assert (params["image"], params.get("pull_policy") or None, params.get("build")) == (image, policy, None)
    (note,) = done.not_carried
    assert f"the image {image} must be there, because there is {lacking}" in note.message


@pytest.mark.parametrize("name", ["nginx.conf", "Caddyfile"])
def test_compose_text_without_a_folder_reports_missing_files(name: str) -> None:
    (note,) = service(f'volumes: ["./{name}:/etc/{name}"]').not_carried
    assert f"./{name} is missing" in note.message and "deploy" in note.hint


def test_dotenv_is_read_by_the_rules_of_compose() -> None:
    text = """ROOT=/srv/app
export DB=${ROOT}/db   # a comment
KEY="first
second \\"quoted\\" $ROOT"
PLAIN='$ROOT stays'
EMPTY=
PASSWORD=a$$b#c
YAML: works
"""
    assert read_dotenv(text, {"ROOT": "/mine"}) == {
        "ROOT": "/srv/app",
        "DB": "/mine/db",
        "KEY": 'first\nsecond "quoted" /mine',
        "PLAIN": "$ROOT stays",
        "EMPTY": "",
        "PASSWORD": "a$b#c",
        "YAML": "works",
    }


def test_further_files_are_merged_over_the_first() -> None:
    done = translate_compose(
        "services: {web: {image: a, environment: {A: 1}, ports: ['20001:80']}, db: {image: b}}",
        more=[("more.yml", "services: {web: {image: c, environment: [B=2], command: serve}}")],
    )
    params = get_allocation_spec(done, "web").workload.document()
    assert (params["image"], params["cmd"], params["environment"]) == ("c", ["serve"], ["A=1", "B=2"])
    assert set(done.ensemble.allocations) == {"web", "db"}  # type: ignore[union-attr]


def test_service_without_limits_may_use_all_offered_resources() -> None:
    free = get_allocation_spec(service("")).resources
    assert {part: details["limit"] for part, details in free.details.items()} == dict.fromkeys(
        ("cpu", "ram", "disk"), "offer"
    )
    both = "deploy: {resources: {limits: {memory: 1g, cpus: '2'}, reservations: {memory: 256m}}}"
    bounded = get_allocation_spec(service(both)).resources
    assert (bounded.cpu_centicores, bounded.ram_bytes) == (200, 256 << 20)
    assert bounded.details["ram"]["limit"] == 1 << 30
    assert "cpu" not in bounded.details


def test_extends_and_profiles_are_applied() -> None:
    files = {"common.yml": "services:\n  base:\n    image: z:${V}\n    environment: [A=1, B=2]\n"}
    done = of(
        """
services:
  web: {extends: {file: common.yml, service: base}, environment: {B: three}}
  api: {extends: web, command: serve}
  debug: {image: x, profiles: [debug]}
""",
        files=files.get,
        environ={"V": "3"},
    )
    assert get_allocation_spec(done, "api").workload.document() == {
        "image": "z:3",
        "cmd": ["serve"],
        "environment": ["A=1", "B=three"],
        "restart_policy": "no",
        "init": False,
        "keep_container": True,
    }
    assert lost(done)["services.debug"] == 5
    text = "services: {a: {image: b}, debug: {image: x, profiles: [debug]}}"
    assert get_allocation_spec(of(text, profiles=frozenset({"debug"})), "debug").type == "service"


@pytest.mark.parametrize(
    ("text", "line", "said"),
    [
        ("", 1, "empty"),
        ("[1]", 1, "a map"),
        ("services: {}", 1, "no services"),
        ("services:\n  web: 3\n", 2, "a map"),
        ("services:\n  web:\n    command: x\n", 3, "no image"),
        ("services:\n  web:\n    image: BAD NAME\n", 3, "no image name"),
        ("services:\n  web:\n    image: ${X:?set it}\n", 3, "set it"),
        ("services:\n  web:\n    image: a\n    command: 'x \"y'\n", 4, "no command"),
        ("services:\n  a: {image: x, depends_on: [b]}\n  b: {image: x, depends_on: [a]}\n", 2, "cyclic"),
        ("services:\n  a: {extends: b, image: x}\n  b: {extends: a, image: x}\n", 2, "circle"),
        ("services:\n  a:\n    image: x\n    command: {{ name }}\n", 4, "not filled in"),
        ("services:\n  a: !reset {}\n", 1, "no services"),
        ("services:\n  a: !x {}\n", 2, "tag"),
        ("a: b: c", 1, "not YAML"),
    ],
)
def test_untranslatable_file_is_refused_with_its_line(text: str, line: int, said: str) -> None:
    done = translate_compose(text)
    assert done.text is None
    assert [(error.line, said in error.message) for error in done.errors][:1] == [(line, True)], done.errors


def test_interpolation_follows_the_rules_of_compose() -> None:
    variables = {"A": "1", "E": ""}
    cases = {
        "$A-${A}": "1-1",
        "${E:-x}${E-x}": "x",
        "${U:-a${A}b}": "a1b",
        "${A:+yes}${U:+no}": "yes",
        "$$A $${A}": "$A ${A}",
        "a $ b^$": "a $ b^$",
        "${U:-{a}}": "{a}",
        "${U}": "",
    }
    missing: set[str] = set()
    assert {text: interpolate(text, variables, missing) for text in cases} == cases
    assert missing == {"U"}
    for wrong in ("${", "${A", "${}", "${1}", "${ A}", "${A!}", "${U:?gone}"):
        with pytest.raises(InterpolationError):
            interpolate(wrong, variables, set())
    assert read_dotenv('# c\nA=1\nexport B="x\\ny"\nC=2 # two\nnothing') == {"A": "1", "B": "x\ny", "C": "2"}


VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-2, 99_999)
    | st.sampled_from(
        [
            "web",
            "db",
            "a b",
            "1",
            "0.5",
            "512M",
            "5s",
            "no",
            "always",
            "on-failure:3",
            "80:80",
            "./x:/x",
            "x:/y:ro",
        ]
        + [
            "${A:-b}",
            "$$",
            "{{ a }}",
            "all",
            "service:db",
            "K=V",
            "é",
            "\u2028",
            "'",
            '"',
            "#",
            "",
            "NONE",
            "CMD",
        ]
    ),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(
            st.sampled_from(["a", "db", "web", "condition", "target", "source", "test"]), inner, max_size=4
        )
    ),
    max_leaves=8,
)
KEYS = [
    *("build", "command", "entrypoint", "environment", "env_file", "working_dir", "user", "ports", "volumes"),
    *(
        "depends_on",
        "links",
        "restart",
        "scale",
        "profiles",
        "extends",
        "networks",
        "container_name",
        "hostname",
    ),
    *("cpus", "mem_limit", "gpus", "tmpfs", "privileged", "network_mode", "volumes_from", "secrets"),
]
AMOUNTS = st.dictionaries(st.sampled_from(["cpus", "memory", "devices"]), VALUES)
POLICY = st.dictionaries(st.sampled_from(["condition", "delay", "max_attempts", "window"]), VALUES)
NAMES = st.sampled_from(["web", "db", "my_db", "a.b", "-", "WEB", "x" * 70])
DEPLOY = st.fixed_dictionaries(
    {},
    optional={
        "replicas": st.integers(-1, 4),
        "resources": st.fixed_dictionaries({}, optional={"limits": AMOUNTS, "reservations": AMOUNTS}),
        "restart_policy": POLICY,
    },
)
HEALTH = st.dictionaries(
    st.sampled_from(["test", "interval", "timeout", "retries", "start_period", "disable"]), VALUES
)
SERVICE = st.builds(
    lambda sound, wild, deploy, health: sound | wild | deploy | health,
    st.sampled_from([{"image": "a:1"}, {"image": "b/c"}, {"build": "."}, {}]),
    st.dictionaries(st.sampled_from(KEYS), VALUES, max_size=4),
    st.just({}) | st.builds(lambda value: {"deploy": value}, DEPLOY),
    st.just({}) | st.builds(lambda value: {"healthcheck": value}, HEALTH),
)
VOLUMES = VALUES | st.dictionaries(st.sampled_from(["data", "x"]), VALUES)
DOCUMENT = st.fixed_dictionaries(
    {"services": st.dictionaries(NAMES, SERVICE | VALUES, min_size=1, max_size=4)},
    optional={"volumes": VOLUMES, "networks": VALUES, "name": VALUES, "secrets": VALUES},
)


@settings(max_examples=count_examples(300), deadline=None)
@given(DOCUMENT)
def test_any_document_translates_or_is_refused_with_lines(document: Any) -> None:
    done = translate_compose(json.dumps(document, indent=1), project="p", environ={})
    if done.text is None:
        assert done.errors
        assert all(error.line and error.message for error in done.errors)
    else:
        assert parse_ensemble(done.text).ensemble == done.ensemble
    assert all(problem.line for problem in (*done.not_carried, *done.assumed))
