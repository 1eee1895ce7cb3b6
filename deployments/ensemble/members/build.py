"""Read `build`: the uploaded folder from which the node that runs a container makes its image."""

from __future__ import annotations

import re
from collections.abc import Mapping as MapOf
from typing import Any, Final

from deployments.ensemble import fragments
from deployments.ensemble.members.container import BUILD, CONTEXT, SIZES, read_hosts
from deployments.ensemble.members.fields import Fields, Shape, fields, text_of
from deployments.ensemble.members.surroundings import HOST, OWN_LABELS
from deployments.ensemble.model import NO_NETWORK
from deployments.ensemble.names import SECRET, VARIABLE
from deployments.ensemble.problems import join
from deployments.ensemble.text.tree import Mapping, Scalar
from deployments.formats.entries import is_digest

DOCKERFILE: Final = "Dockerfile"
DOCKERFILE_MAX_BYTES: Final = 1 << 20
_PAIRS: fragments.Schema = {
    "anyOf": [
        {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean", "null"]}},
        {"type": "array", "items": fragments.TEXT},
    ]
}
SECRETS: Final = "secrets"
_OF_SECRET: fragments.Schema = {
    "id": fragments.text("its name in the Dockerfile"),
    "secret": fragments.text("the name of a secret of the site"),
    "content": {"type": "string", "description": "the value itself, which the ensemble then keeps"},
}
_OF_BUILD: fragments.Schema = {
    CONTEXT: fragments.text(
        "the folder with the files; the command line uploads it and writes its digest here"
    ),
    "dockerfile": fragments.text("the path of the Dockerfile in the folder", "") | {"default": DOCKERFILE},
    "dockerfile_inline": fragments.text("the Dockerfile itself"),
    "args": _PAIRS | {"description": "values for its ARG instructions, which the image keeps: no secrets"},
    "target": fragments.text("the stage whose image is used; default: the last one"),
    "labels": _PAIRS | {"description": "labels of the image"},
    "network": fragments.one_of(
        (NO_NETWORK, HOST), "default: the network of the deployment; the node's owner must allow host"
    ),
    "extra_hosts": fragments.items(fragments.TEXT, "entries of /etc/hosts during the build"),
    "shm_size": fragments.amount("size of /dev/shm during the build", "bytes"),
    SECRETS: fragments.items(
        fragments.members(_OF_SECRET, "one secret", "id"), "what `RUN --mount=type=secret` can read"
    ),
    "pull": {"type": "boolean", "description": "ask the registry for newer base images, once a deployment"},
    "no_cache": {"type": "boolean", "description": "repeat every step, once a deployment"},
}
MEMBERS: fragments.Schema = {
    BUILD: {
        "description": "docker: the folder from which the node makes the image, or a map with more",
        "anyOf": [fragments.TEXT, fragments.members(_OF_BUILD, "how the image is made", CONTEXT)],
    }
}
_SHAPE = Shape("a build", _OF_BUILD.keys())
_SECRET = Shape("a secret of a build", _OF_SECRET.keys())
_STAGE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")


def read_build(execution: Fields) -> dict[str, Any]:
    """Return what the execution says about the build of its image; nothing if the image comes from elsewhere."""
    node = execution.find(BUILD)
    if node is None:
        return {}
    if isinstance(node, Scalar):
        node = Mapping({CONTEXT: node}, node.mark, {})
    build = fields(execution.context, _SHAPE, node, join(execution.path, BUILD))
    if build is None:
        return {}
    context = build.text(CONTEXT, required="the folder with the Dockerfile, such as `build: .`")
    if context and not is_digest(context):
        build.error(
            CONTEXT,
            f"the folder {context[:80]!r} is not here",
            "name a folder beside this file, and deploy it with the command line, which uploads the folder",
        )
    found: dict[str, Any] = {CONTEXT: context}
    if path := build.text("dockerfile"):
        if path.startswith("/") or ".." in path.split("/"):
            build.error(
                "dockerfile", f"{path[:80]!r} does not lie in the folder", "such as docker/Dockerfile"
            )
        found["dockerfile"] = path
    if text := build.text("dockerfile_inline"):
        if path:
            build.error("dockerfile_inline", "it excludes `dockerfile`", "leave one of them out")
        found["dockerfile_inline"] = text
    if target := build.text("target"):
        if not _STAGE.fullmatch(target):
            build.error(
                "target", f"{target[:80]!r} is no name of a stage", "the name after AS in the Dockerfile"
            )
        found["target"] = target
    for key in ("args", "labels"):
        if pairs := _pairs(build, key):
            found[key] = pairs
    if network := build.choice("network", (NO_NETWORK, HOST), ""):
        found["network"] = network
    if hosts := read_hosts(build):
        found["extra_hosts"] = hosts
    if size := build.quantity("shm_size", SIZES, 1):
        found["shm_size"] = size
    if secrets := _secrets(build):
        found[SECRETS] = secrets
    for key in ("pull", "no_cache"):
        if build.boolean(key):
            found[key] = True
    return {BUILD: found}


def dockerfile_of(build: MapOf[str, Any]) -> str:
    """Return the path of a build's Dockerfile in its folder; empty for an inline one."""
    return "" if build.get("dockerfile_inline") else str(build.get("dockerfile") or DOCKERFILE)


def secrets_in(params: MapOf[str, Any]) -> list[MapOf[str, str]]:
    """Return the secrets of an execution's build."""
    build = params.get(BUILD)
    return list(build.get(SECRETS) or ()) if isinstance(build, MapOf) else []


def _secrets(build: Fields) -> list[dict[str, str]]:
    found: dict[str, dict[str, str]] = {}
    for path, item in build.rows(SECRETS, hint="write `- {id: npmrc, secret: NAME}`"):
        one = fields(build.context, _SECRET, item, path)
        if one is None:
            continue
        name = one.text("id", required="its name in `RUN --mount=type=secret,id=NAME`")
        if name in found:
            one.error("id", f"two secrets are called {name[:60]!r}", "give each its own id")
        if (one.find("secret") is None) == (one.find("content") is None):
            one.error(
                "secret", "it needs either `secret` or `content`", "name a secret of the site: `secret: NAME`"
            )
        elif secret := one.text("secret"):
            if not SECRET.fullmatch(secret):
                one.error("secret", f"{secret[:60]!r} is no name of a secret", "letters, digits, _, . and -")
            found[name] = {"id": name, "secret": secret}
        else:
            found[name] = {"id": name, "content": one.text("content", may_be_empty=True)}
    return list(found.values())


def _pairs(build: Fields, key: str) -> dict[str, str]:
    """Return the names and texts of a map, or of a list of NAME=TEXT."""
    found: dict[str, str] = {}
    if isinstance(build.find(key), Mapping):
        for name, mark, item in build.names(key):
            if isinstance(item, Scalar):
                found[name] = "" if item.value is None else item.text
            else:
                build.report.error(
                    join(join(build.path, key), name), mark, "must be a single value", "put it in quotes"
                )
    else:
        for path, item in build.rows(key, hint="write `NAME: VALUE` lines"):
            name, _, text = text_of(build.context, item, path).partition("=")
            found[name] = text
    for name in found:
        if key == "args" and not VARIABLE.fullmatch(name):
            build.error(key, f"{name[:60]!r} is no name of an argument", "letters, digits and _")
        elif key == "labels" and (name.startswith(OWN_LABELS) or not name.strip()):
            build.error(
                key, f"the label {name[:60]!r} cannot be set", f"{OWN_LABELS} is for those of the site"
            )
    return found
