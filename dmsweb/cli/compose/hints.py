"""Answers to the verbs and options of other tools that this command line lacks. Each names what does that here."""

from collections.abc import Iterable
from difflib import get_close_matches

from capabilities.rules.product import DMS
from dmsweb.cli.help.table import spell_command

# The verbs that have another name here.
COMMAND_SYNONYMS = {
    **dict.fromkeys(("nodes", "node", "machine", "pool"), "machines"),
    **dict.fromkeys(("change", "update", "edit"), "apply"),
    **dict.fromkeys(("create", "submit"), "deploy"),
    **dict.fromkeys(("list", "port", "container"), "ps"),
    **dict.fromkeys(("kill", "shutdown"), "stop"),
    "attach": "exec",
    "audit": "activity",
    "describe": "show",
    "events": "get events",
    "info": "status",
    "port-forward": "forward",
    "remove": "delete",
    "rmi": "image delete",
    "rollout": "rollback",
    "settings": "site",
    "statement": "costs",
    "user": "people",
}

_BUILD = f"the site builds the image of a service that has `build: .` in compose.yaml: {DMS} compose up -d"
_PUSH = f"push images with docker; {DMS} secrets registry login lets deployments pull them from a private registry"
_NETWORK = (
    f"the services of a deployment share a network; list them in compose.yaml, then {DMS} compose up -d"
)
_WATCH = f"files are not watched; {DMS} compose up -d builds and replaces what has changed"
_IN_A_FILE = f"write that in compose.yaml, then {DMS} compose up -d"
_LAYERS = (
    f"{DMS} machines image list lists the images with their sizes; docker on their machine shows their layers"
)
_REGISTRY = f"{DMS} login is for sites; {DMS} secrets registry login logs in at a registry of images"

# The keys are a command without `dms`, with the verb or the option that it lacks.
ALTERNATIVE_HINTS = {
    **dict.fromkeys(("build", "buildx", "commit", "image build", "compose build"), _BUILD),
    **dict.fromkeys(("push", "tag", "image push", "image tag", "compose push"), _PUSH),
    **dict.fromkeys(("network", "run --network", "run --net", "run --network-alias", "run --link"), _NETWORK),
    **dict.fromkeys(("compose watch", "compose up --watch"), _WATCH),
    **dict.fromkeys(("run --restart", "run --label", "run --hostname", "run --platform"), _IN_A_FILE),
    **dict.fromkeys(("login -u", "login --username", "login --password-stdin"), _REGISTRY),
    **dict.fromkeys(("history", "image history"), _LAYERS),
    "search": f"{DMS} machines image list lists the images here; search a registry on its own pages",
    "system": f"{DMS} deployments prune --all deletes what has ended, and {DMS} machines resources shows what is used",
    "image prune": f"{DMS} machines image list lists the images, and {DMS} machines image delete NAME deletes one",
    "compose kill -s": f"send it from inside: {DMS} compose exec SERVICE kill -HUP 1",
    "compose --dry-run": f"write it after the command: {DMS} compose up --dry-run",
    "compose pull": f"{DMS} apply --pull replaces the services whose image has changed",
    "run --mount": f"{DMS} run -v NAME:/path mounts a volume, and {DMS} run --upload DIR brings a folder",
    "run --gpus": f"give their number, size or model: {DMS} run --gpu 1",
    "run -P": f"name each port: {DMS} run -p 80 publishes it on a free one",
    "wait --for": f"{DMS} deploy --wait and {DMS} start --wait return when the services are up",
}


def describe_unknown_command(group: str, word: str, commands: Iterable[str]) -> str:
    """Return the message for a verb that a group lacks. `group` is empty for the command line itself."""
    message = f"no command {word!r}" + (f" in {group}" if group else "")
    if instead := ALTERNATIVE_HINTS.get(f"{group} {word}".strip()):
        return f"{message}; {instead}"
    synonym = None if group else COMMAND_SYNONYMS.get(word)
    close = [synonym] if synonym else get_close_matches(word, list(commands), n=1)
    if not close:
        return message
    name, *rest = close[0].split()
    suggestion = " ".join([name if group else spell_command(name), *rest])
    return f"{message}; did you mean {suggestion}?"
