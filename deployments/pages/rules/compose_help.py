"""The help beside the editor for a compose file: the common keys, and what they mean on this site."""

from typing import Final

from deployments.ensemble.keywords import KeywordGroup, KeywordHelp

_SERVICES: Final = 'services:\n  web:\n    image: nginx:1.27\n    ports: ["8080:80"]'
FILE_KEYS: Final = (
    KeywordHelp("services", "the containers to run, by name", snippet=_SERVICES),
    KeywordHelp("name", "names the deployment, and begins the names of its volumes", snippet="name: my-app"),
    KeywordHelp("volumes", "named volumes, whose data outlives the deployment", snippet="volumes:\n  data:"),
    KeywordHelp("networks", "separate networks; without them, all services reach each other by name"),
    KeywordHelp(
        "x-dms",
        "settings that Compose ignores, such as schedule and sleep_after; spread uses several machines",
        snippet="x-dms:\n  spread: true",
    ),
)
SERVICE_KEYS: Final = (
    KeywordHelp("image", "the image to run, such as postgres:17"),
    KeywordHelp("build", "builds the image from a Dockerfile in the project's folder"),
    KeywordHelp("command", "replaces the command of the image"),
    KeywordHelp("environment", "variables, as NAME: value"),
    KeywordHelp("ports", 'public and inner port, such as "8080:80"'),
    KeywordHelp("volumes", "mounts, such as data:/data; a path of the machine needs its owner's allowance"),
    KeywordHelp(
        "depends_on", "the services that start first; condition: service_healthy waits for their check"
    ),
    KeywordHelp("healthcheck", "its test is a command that succeeds while the service works"),
    KeywordHelp("restart", "when it starts again", values="no, always, on-failure, unless-stopped"),
    KeywordHelp("cpus", "the most cores that it may use, such as 0.5"),
    KeywordHelp("mem_limit", "the most memory that it may use, such as 2g"),
    KeywordHelp("deploy", "replicas, and resources with reservations and limits"),
    KeywordHelp("x-dms", "its machine and its GPUs, such as {peer: NAME, gpus: A100:2}"),
)
COMPOSE_KEYWORDS: Final = (
    KeywordGroup("At the top of the file", FILE_KEYS),
    KeywordGroup("In a service", SERVICE_KEYS),
)
