"""Translate `build`: the folder travels to the node that runs the service, and the node makes the image."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable
from collections.abc import Mapping as Variables
from typing import Any, Final

from capabilities.rules.product import DMS
from deployments.spec.ensemble.text.tree import Mapping, Scalar
from deployments.spec.ensemble.workload.build import BUILD, CONTEXT, DOCKERFILE, DOCKERFILE_MAX_BYTES, SECRETS
from deployments.spec.ensemble.workload.options import HOST, NO_NETWORK
from deployments.spec.formats.entries import FILE, FOLDER
from deployments.spec.formats.repository import is_address
from deployments.spec.translate import members
from deployments.spec.translate.allowed import to_allow
from deployments.spec.translate.notes import Section
from deployments.spec.translate.sizing import shared_memory
from deployments.spec.translate.storage.files import Carried
from node.image.rules import normalize_image_name

WHERE = "to build it, name the folder and the Dockerfile as they lie beside the compose file"
WHY: Final = {
    "additional_contexts": "further folders: put the files into this one",
    "cache_from": "a cache from elsewhere: the node uses the steps of your earlier builds",
    "cache_to": "a cache for elsewhere: the steps stay on the node",
    "provenance": "attestations: the image gets none",
    "sbom": "attestations: the image gets none",
    "isolation": "isolation: only images for Windows have it",
    "no_cache_filter": "single stages without the cache: `no_cache` repeats all of them",
    "ulimits": "limits: each step of a build has those of an ordinary container",
    "ssh": "keys: a build gets none; give it one as a secret",
    "tags": "tags: the image has one name",
    "platforms": "platforms: the image is made for the node, or for the `platform` of the service",
    "privileged": "rights: each step of a build has those of an ordinary container",
    "entitlements": "rights: each step of a build has those of an ordinary container",
}


def read_build(
    service: Section, image: str, carried: Carried, environ: Variables[str, str]
) -> dict[str, Any]:
    """Return how the node makes the image; nothing if the folder cannot travel, which is noted."""
    node = service.take(BUILD)
    if node is None:
        return {}
    build = Section(
        service.notes, service.at(BUILD), node if isinstance(node, Mapping) else Mapping({}, node.mark, {})
    )
    context = (node.text if isinstance(node, Scalar) else build.text(CONTEXT)) or "."
    missing = f"the build: the image {image[:80]} must be there"
    if is_address(context) and carried.kind(context) != FOLDER:
        service.lost(BUILD, missing, f"{DMS} deploy lets the site fetch the repository")
        return {}
    if carried.beside is not None and (lacking := _lacking(build, context, carried)):
        # Compose runs an image that it has or can pull, and reads the folder only if it must build.
        if service.text("pull_policy") == BUILD:
            service.notes.refuse(build.path, node.mark, lacking, WHERE)
        else:
            service.lost(BUILD, f"{missing}, because {lacking}", WHERE)
        return {}
    file = _dockerfile(build, context, carried) if carried.beside is not None else {}
    digest = ""
    if carried.beside is not None:
        # A Dockerfile beside the folder travels as text, but its own ignore file counts all the same.
        path = "" if build.text("dockerfile_inline") else build.text("dockerfile") or DOCKERFILE
        digest = carried.beside.context(context, path)
    if not digest:
        service.lost(BUILD, missing, f"or let {DMS} deploy take the folder along, on the machine that has it")
        return {}
    found: dict[str, Any] = {CONTEXT: digest} | file
    if args := _pairs(build, "args", environ):
        found["args"] = args
    if target := build.text("target"):
        found["target"] = target
    if labels := _pairs(build, "labels", {}):
        found["labels"] = labels
    if network := build.text("network"):
        if network in (NO_NETWORK, HOST):
            found["network"] = network
        elif network != "default":
            build.lost("network", "the build runs in the network of its deployment", "write none or host")
        if network == HOST:
            to_allow(build, "network", "host_namespaces")
    if hosts := [f"{name}:{address}" for name, address in _pairs(build, "extra_hosts", {}, ":=").items()]:
        found["extra_hosts"] = hosts
    found |= shared_memory(build)
    found |= {key: True for key in ("pull", "no_cache") if build.true(key)}
    if secrets := _secrets(build, carried):
        found[SECRETS] = secrets
    for key in ("provenance", "sbom", "privileged"):
        if isinstance(given := build.node.items.get(key), Scalar) and given.text.lower() == "false":
            build.take(key)  # nothing is lost
    build.rest(why=WHY, known=members.BUILD)
    return {BUILD: found}


def share_builds(executions: Iterable[dict[str, Any]]) -> None:
    """Let services that name the image of another one, which is built, build the same."""
    listed = list(executions)
    built = {normalize_image_name(one["image"]): one[BUILD] for one in listed if BUILD in one}
    for one in listed:
        if BUILD not in one and (build := built.get(normalize_image_name(one["image"]))):
            one[BUILD] = build


def _secrets(build: Section, carried: Carried) -> list[dict[str, str]]:
    """Return the secrets that the Dockerfile can mount. Their `target` is their id there."""
    found: dict[str, dict[str, str]] = {}
    for path, row in build.rows(SECRETS):
        name = target = row.text if isinstance(row, Scalar) else ""
        if isinstance(row, Mapping):
            one = Section(build.notes, path, row)
            name, target = one.text("source"), one.text("target") or one.text("source")
            one.rest(why=dict.fromkeys(("uid", "gid", "mode"), "the Dockerfile says this, in `RUN --mount`"))
        value = carried.shared.get((SECRETS, name)) or {}
        # The node needs the value itself, also of a file that services get as a bundle.
        if FILE in value and (text := carried.files(value[FILE])) is not None:
            value = {"content": text}
        if known := {key: value[key] for key in ("secret", "content") if key in value}:
            found[target] = {"id": target} | known
        elif value:
            hint = f"store it with {DMS} secret set, and write `external: true`"
            build.notes.lost(path, row.mark, f"the secret {name[:60]!r} is no short text", hint)
        elif (SECRETS, name) not in carried.shared:
            build.notes.refuse(path, row.mark, f"there is no {name[:60]!r} in `secrets`", "define it there")
    return list(found.values())


def _lacking(build: Section, context: str, carried: Carried) -> str:
    """Say what a build lacks on this machine; an empty text if its folder and its Dockerfile are there."""
    if carried.kind(context) != FOLDER:
        return f"there is no folder {context[:80]}"
    if is_address(context) or build.text("dockerfile_inline"):
        return ""
    place = posixpath.join(context, posixpath.normpath(build.text("dockerfile") or DOCKERFILE))
    return "" if carried.kind(place) == FILE else f"there is no file {place[:80]}"


def _dockerfile(build: Section, context: str, carried: Carried) -> dict[str, str]:
    if text := build.text("dockerfile_inline"):
        return {"dockerfile_inline": text}
    path = build.text("dockerfile")
    inside = posixpath.normpath(path or DOCKERFILE)
    if is_address(context):
        if inside.startswith(("/", "..")):
            build.notes.refuse(
                build.at("dockerfile"), build.mark("dockerfile"), "it lies outside of the repository"
            )
    elif inside.startswith(("/", "..")):
        # It lies beside the folder, and does not travel with it.
        text = carried.files(posixpath.join(context, inside)) or ""
        if not text:
            said = f"it is empty, no UTF-8 text, or larger than {DOCKERFILE_MAX_BYTES >> 10} KiB"
            build.notes.refuse(build.at("dockerfile"), build.mark("dockerfile"), said)
        return {"dockerfile_inline": text}
    return {"dockerfile": inside} if path else {}


def _pairs(build: Section, key: str, environ: Variables[str, str], between: str = "=") -> dict[str, str]:
    """Return a map, or a list of NAME=VALUE. A name without a value has that of the environment."""
    node = build.node.items.get(key)
    found: dict[str, str] = {}
    if isinstance(node, Mapping):
        rows = [(name, None if one.value is None else one.text) for name, one in build.pairs(key).items()]
    else:
        texts = build.texts(key)
        rows = []
        for text in texts:
            at = min((text.find(sign) for sign in between if sign in text), default=-1)
            rows.append((text, None) if at < 0 else (text[:at], text[at + 1 :]))
    for name, value in rows:
        if value is None and name not in environ and key == "args":
            continue  # as with compose, the default of the Dockerfile counts
        found[name] = environ.get(name, "") if value is None else value
    return found
