"""Build one image: the real program, or a stand-in with the entrypoint, user, volumes and check of the public image."""

import fnmatch
import hashlib
import io
import json
import posixpath
import shlex
import tarfile
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Any

from docker import DockerClient
from docker.errors import ImageNotFound

HERE = Path(__file__).resolve().parent
MADE = {"dms.bench": "compose"}
REGISTRIES = ("docker.io/library/", "docker.io/", "ghcr.io/", "quay.io/", "docker.elastic.co/", "lscr.io/")
# The public image's own init programs are in the base.
THERE = ("tini", "dumb-init", "sh", "bash", "nginx", "python3", "curl", "wget")
SCRIPT = '#!/bin/bash\nSTAND_IN="$0" exec /stand-in "$@"\n'
DIGEST = "dms.bench.digest"


def catalog() -> list[dict[str, Any]]:
    """Return what is known of public images."""
    rows: list[dict[str, Any]] = tomllib.loads((HERE / "catalog.toml").read_text())["image"]
    return rows


def facts(image: str, ports: set[int]) -> dict[str, Any]:
    """Return what is known of an image. Those that nobody knows serve the ports of the compose file."""
    name = image.partition("@")[0]
    for registry in REGISTRIES:
        name = name.removeprefix(registry)
    plain, _, tag = name.partition(":")
    tagged = f"{plain}:{tag or 'latest'}"
    for row in catalog():
        if any(fnmatch.fnmatch(tagged if ":" in pattern else plain, pattern) for pattern in row["names"]):
            return row | {"name": plain, "expose": sorted({*row.get("expose", ()), *ports})}
    return {"name": plain, "entrypoint": ["/entrypoint.sh"], "expose": sorted(ports) or [80]}


def build(client: DockerClient, base: str, image: str, ports: set[int], tag: str = "") -> str:
    """Build the image under its name, or under `tag`; return what it is."""
    known, tag = facts(image, ports), tag or image.partition("@")[0]
    context = _context(base, known)
    digest = hashlib.sha256(context).hexdigest()
    made = f"real {known['real']}" if "real" in known else "stand-in"
    with suppress(ImageNotFound):
        if client.images.get(tag).labels.get(DIGEST) == digest:
            return f"{made}, as before"
    client.images.build(
        fileobj=io.BytesIO(context), custom_context=True, tag=tag, rm=True, labels={DIGEST: digest}
    )
    return made


def _context(base: str, known: dict[str, Any]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        _add(tar, "Dockerfile", "\n".join(_dockerfile(base, known)).encode(), 0o644)
        _add(tar, "script", SCRIPT.encode(), 0o755)
        _add(tar, "stand-in.json", json.dumps(known).encode(), 0o644)
        _add(tar, "stand-in", (HERE / "stand_in.py").read_bytes(), 0o755)
        if "real" in known:
            _add(tar, "entry", (HERE / "entry" / known["real"]).read_bytes(), 0o755)
    return buffer.getvalue()


def _add(tar: tarfile.TarFile, name: str, data: bytes, mode: int) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), mode
    tar.addfile(entry, io.BytesIO(data))


def _dockerfile(base: str, known: dict[str, Any]) -> list[str]:
    entrypoint, user = known.get("entrypoint", []), known.get("user", "")
    lines = [f"FROM {base}", *(f"LABEL {key}={value}" for key, value in MADE.items())]
    if "real" in known:
        entrypoint = ["docker-entrypoint.sh"]
        lines.append("COPY entry /usr/local/bin/docker-entrypoint.sh")
    else:
        lines.append("COPY stand-in stand-in.json script /")
    name, _, uid = user.partition(":")
    workdir = known.get("workdir", "/")
    steps = ["set -e"]
    if uid:
        home = f"/home/{name}"
        steps.append(
            f"sed -i '/:x:{uid}:/d' /etc/passwd; echo '{name}:x:{uid}:0::{home}:/bin/sh' >> /etc/passwd"
        )
        steps.append(f"mkdir -p {home} && chown {uid}:0 {home}")
    if known.get("shell") == "bash":
        steps.append("ln -sf bash /bin/sh")
    if "real" not in known:
        for program in _programs(known):
            place = _place(program, workdir)
            # What the catalog names takes the place of the base's program.
            unless = "" if program in known.get("programs", ()) else f"[ -e {place} ] || "
            source = "/script" if place.endswith(".sh") else "/stand-in"
            steps.append(f"mkdir -p {posixpath.dirname(place)}; {unless}ln -sf {source} {place}")
    for folder in [workdir, *known.get("volumes", ()), *known.get("writes", ())]:
        if folder != "/":
            steps.append(f"mkdir -p {folder}" + (f"; chown {uid}:0 {folder}" if uid else ""))
    lines.append(f"RUN {shlex.join(['sh', '-c', '; '.join(steps)])}")
    lines += [f"ENV {key}={json.dumps(value)}" for key, value in known.get("env", {}).items()]
    lines += [f"EXPOSE {port}" for port in known["expose"]]
    if known.get("volumes"):
        lines.append(f"VOLUME {json.dumps(known['volumes'])}")
    lines.append(f"WORKDIR {workdir}")
    if name:
        lines.append(f"USER {name}")
    if entrypoint:
        lines.append(f"ENTRYPOINT {json.dumps(entrypoint)}")
    lines.append(f"CMD {json.dumps(known.get('cmd', []))}")
    if "stop" in known:
        lines.append(f"STOPSIGNAL {known['stop']}")
    if check := known.get("health"):
        words = json.dumps(check[1:]) if check[0] == "CMD" else check[1]
        lines.append(f"HEALTHCHECK --interval=5s --timeout=10s --start-period=30s CMD {words}")
    return lines


def _programs(known: dict[str, Any]) -> list[str]:
    """Return every command of the image that is not in the base."""
    entrypoint, cmd = known.get("entrypoint", []), known.get("cmd", [])
    first = [
        *entrypoint[:1],
        *entrypoint[-1:],
        *cmd[:1],
        *known.get("programs", ()),
        *known.get("health", ())[1:2],
    ]
    if cmd[:1] in (["python"], ["bash"]) or not entrypoint:
        first.append(cmd[0] if cmd else "/entrypoint.sh")
    return [
        program
        for program in dict.fromkeys(first)
        if " " not in program and program not in THERE and not program.startswith("-")
    ]


def _place(program: str, workdir: str) -> str:
    if program.startswith("/"):
        return program
    return (
        posixpath.normpath(posixpath.join(workdir, program))
        if "/" in program
        else f"/usr/local/bin/{program}"
    )
