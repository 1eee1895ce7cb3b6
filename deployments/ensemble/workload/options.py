"""The rules for those options of a container that are more than a text, a number or a list of such."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import Final, Self

from deployments.ensemble import schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.endpoint import MAX_PORT
from deployments.ensemble.fields.field_types import TextRule
from deployments.ensemble.fields.reader import FieldReader, MapShape, open_field_reader, read_item_text
from deployments.ensemble.fields.records import FieldType, Record, declare_field
from deployments.ensemble.names import ALIAS, ENVIRONMENT, SECRET, is_host_name
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text import tree
from deployments.ensemble.text.placeholders import SECRET as PLACEHOLDER_OF_SECRET

HOST: Final = "host"
NO_NETWORK: Final = "none"
# Before the name of the allocation whose network a container shares.
SHARED_NETWORK: Final = "service:"
NO_LIMIT: Final = -1
# Labels by which a site finds its containers begin with this, so no workload may set one.
OWN_LABELS: Final = "dms."
# The name that stands for the node's own address, as in Docker.
GATEWAY: Final = "host-gateway"
VOLUME_PATH: Final = re.compile(
    r"(?!/(?:dev|proc|sys|\.dms)(?:/|$))(?:/(?!\.\.?(?:/|$))[^/\x00]{1,255}){1,40}/?"
)
# Not rtprio, rttime and nice: a thread with real-time priority takes cores from the whole machine.
LIMITS: Final = frozenset(
    [
        "as",
        "core",
        "cpu",
        "data",
        "fsize",
        "locks",
        "memlock",
        "msgqueue",
        "nofile",
        "nproc",
        "rss",
        "sigpending",
    ]
) | {"stack"}
# Other names of architectures, and those that images have.
ARCHITECTURES: Final = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "aarch64": "arm64",
    "i386": "386",
    "i686": "386",
}
_ARCHITECTURES = "386|amd64|x86_64|arm|arm64|aarch64|loong64|mips64le|ppc64le|riscv64|s390x"
_PATH = r"/[^:,\x00]{1,500}"
_SYSCTL = re.compile(r"[a-z][a-z0-9_]*(?:[./][A-Za-z0-9_*-]+)+")
# The settings that each container has for itself; the kernel has one value of all others.
_OWN_SYSCTLS = re.compile(
    r"(?:net|fs[./]mqueue)[./].*|kernel[./](?:msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced)"
)


def parse_platform_architecture(platform: str) -> str:
    """Return the architecture of a platform as images name it; an empty text for any."""
    name = platform.removeprefix("linux").lstrip("/").partition("/")[0]
    return ARCHITECTURES.get(name, name)


def _is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


NAME: Final = TextRule(ALIAS, "letters, digits, _, - and dots")
HOST_NAME: Final = TextRule(is_host_name, "letters, digits, inner hyphens, dots", "is no host name")
DOMAIN: Final = TextRule(is_host_name, "such as example.org", "is no domain")
SEARCHED: Final = TextRule(lambda text: text == "." or is_host_name(text), "a domain such as example.org")
ADDRESS: Final = TextRule(_is_address, "an address such as 9.9.9.9")
RESOLVER: Final = TextRule(r"[a-z][a-z0-9-]{0,30}(?::[0-9]{1,5})?", "such as ndots:1")
LINK: Final = TextRule(f"{ALIAS.pattern}:{ALIAS.pattern}", "such as db:mysql")
MAC: Final = TextRule(r"(?:[0-9A-Fa-f]{2}[:-]){5}[0-9A-Fa-f]{2}", "such as 02:42:ac:11:00:03")
PLATFORM: Final = TextRule(
    rf"(?:linux/)?(?:{_ARCHITECTURES})(?:/v[0-9]{{1,2}})?|linux", "such as linux/amd64 or linux/arm64"
)
CORES: Final = TextRule(r"[0-9]{1,4}(?:[-,][0-9]{1,4}){0,255}", "such as 0-3,6", "is no list of cores")
SIGNAL: Final = TextRule(r"(?:SIG)?[A-Z][A-Z0-9+]{1,12}|[0-9]{1,2}", "such as SIGINT", "is no signal")
IN_MEMORY: Final = TextRule(
    r"/[^:,\x00]{0,1000}(?::[a-z]+(?:=[A-Za-z0-9%]+)?(?:,[a-z]+(?:=[A-Za-z0-9%]+)?)*)?",
    "/run or /run:size=64m",
)
VOLUME: Final = TextRule(VOLUME_PATH, "a folder such as /data, not in /dev, /proc or /sys")
GROUP: Final = TextRule(r"[0-9]{1,10}|[A-Za-z_][A-Za-z0-9_-]{0,31}", "the number or name of a group")
CAPABILITY: Final = TextRule(r"(?i)(?:CAP_)?[A-Z][A-Z_]{2,30}", "such as NET_RAW, or ALL")
SECURITY: Final = TextRule(
    r"(?:no-new-privileges|seccomp|apparmor|label|systempaths|writable-cgroups)(?:[:=].{1,200})?",
    "such as no-new-privileges:true or apparmor:unconfined",
)
DEVICE: Final = TextRule(
    rf"{_PATH}(?::{_PATH})?(?::[rwm]{{1,3}})?|[a-z][a-z0-9.-]*/[A-Za-z0-9_.-]+=[A-Za-z0-9_.:-]+",
    "such as /dev/ttyUSB0, /dev/dri:/dev/dri:rw or vendor.com/device=name",
)
DEVICE_RULE: Final = TextRule(r"[abc] (?:[0-9]+|\*):(?:[0-9]+|\*) [rwm]{1,3}", "such as c 188:* rmw")
USER: Final = field_types.text(schema={"type": ["string", "integer"]})
# Other values than `host` ask for nothing, and stay for the executor.
NAMESPACE: Final = field_types.text(schema={"enum": [HOST]})


def _find_label_problem(name: str, text: str) -> tuple[str, str] | None:
    hint = f"labels that begin with {OWN_LABELS} are those of the site" if name else "give it a name"
    forbidden = name.startswith(OWN_LABELS) or not name.strip()
    return (f"the label {name[:60]!r} cannot be set", hint) if forbidden else None


def _find_sysctl_problem(name: str, text: str) -> tuple[str, str] | None:
    if not _SYSCTL.fullmatch(name) or not text.strip():
        return f"{name[:60]!r} has no valid setting", "such as net.ipv4.ip_forward: 1"
    hint = f"its owner sets it there: sysctl -w {name}={text[:40]}"
    return (
        None
        if _OWN_SYSCTLS.fullmatch(name)
        else (f"{name} holds for the whole machine, not for one container", hint)
    )


LABELS: Final = field_types.text_map(_find_label_problem)
SYSCTLS: Final = field_types.text_map(_find_sysctl_problem)


def _read_hosts(reader: FieldReader, key: str) -> tuple[str, ...]:
    entries = []
    for path, item in reader.read_list(key):
        text = read_item_text(reader.context, item, path)
        name, _, address = text.replace("=", ":", 1).partition(":")
        if text and not (ALIAS.fullmatch(name) and (address == GATEWAY or _is_address(address.strip("[]")))):
            reader.report.error(path, item.mark, f"{text[:60]!r} is not NAME:ADDRESS", "such as db:10.0.0.5")
        entries.append(f"{name}:{address}")
    return tuple(entries)


def _read_ports(reader: FieldReader, key: str) -> tuple[int, ...]:
    ports = []
    for path, item in reader.read_list(key):
        text = item.text if isinstance(item, tree.Scalar) else ""
        if text.isdecimal() and len(text) < 10 and 0 < int(text) <= MAX_PORT:
            ports.append(int(text))
        else:
            reader.report.error(path, item.mark, f"{text[:20]!r} is no port", f"a number up to {MAX_PORT}")
    return tuple(ports)


HOSTS: Final = field_types.custom_text_list(_read_hosts, schema_fragments.TEXT)
PORTS: Final = FieldType[tuple[int, ...]](
    {"type": "array", "items": {"type": "integer", "minimum": 1, "maximum": MAX_PORT}},
    (),
    _read_ports,
    field_types.make_list_loader(field_types.make_type_loader(int)),
)


def _has_secret_reference(item: tree.Tree) -> bool:
    return isinstance(item, tree.Scalar) and item.tag == tree.SECRETS


def _read_variable(
    reader: FieldReader, path: str, item: tree.Tree, names: re.Pattern[str] = ENVIRONMENT
) -> str:
    text = read_item_text(reader.context, item, path)
    name, equals, _ = text.partition("=")
    if text and not (equals and names.fullmatch(name)):
        hint = (
            "the key has no spaces"
            if names is ENVIRONMENT
            else "the key of a process has only letters, digits and _"
        )
        reader.report.error(path, item.mark, f"{text[:80]!r} is not KEY=VALUE", hint)
    return text


def make_variables_type(
    no_secret: str, hint: str, names: re.Pattern[str] = ENVIRONMENT
) -> FieldType[tuple[str, ...]]:
    """KEY=VALUE entries whose keys match `names`. `no_secret` is the error where they cannot name secrets."""

    def read(reader: FieldReader, key: str) -> tuple[str, ...]:
        entries = []
        for path, item in reader.read_list(key, hint="write `- KEY=VALUE` for each variable"):
            if not _has_secret_reference(item):
                entries.append(_read_variable(reader, path, item, names))
            elif "secret_environment" not in reader.shape.known:
                reader.report.error(path, item.mark, no_secret, hint)
        return tuple(entries)

    return field_types.custom_text_list(read, {"type": "string", "pattern": f"^{ENVIRONMENT.pattern}="})


def _read_secret_variables(reader: FieldReader, key: str) -> tuple[str, ...]:
    """Return the entries that name secrets, from `environment` or already apart."""
    plain = (
        reader.read_list("environment") if isinstance(reader.items.get("environment"), tree.Sequence) else ()
    )
    entries = []
    for path, item in [
        *((path, item) for path, item in plain if _has_secret_reference(item)),
        *reader.read_list(key),
    ]:
        entries.append(_read_variable(reader, path, item))
        for secret in PLACEHOLDER_OF_SECRET.findall(entries[-1].partition("=")[2]):
            if not SECRET.fullmatch(secret):
                message = f"{secret[:80]!r} is no name of a secret"
                reader.report.error(path, item.mark, message, "such as ${secret:API_KEY}")
    return tuple(entries)


ONLY_DOCKER: Final = ("only containers of the executor docker can have secrets", "write `executor: docker`")
VARIABLES: Final = make_variables_type(*ONLY_DOCKER)
SECRET_VARIABLES: Final = replace(VARIABLES, read=_read_secret_variables)
_BOUND: Final = field_types.number(NO_LIMIT, required="a number, or -1 for no limit")


@dataclass(frozen=True, kw_only=True)
class Ulimit(Record):
    """A limit of the kernel for the processes of a container."""

    WHAT, REQUIRED = "a limit", ("soft", "hard")

    soft: int = declare_field(_BOUND, always=True)
    hard: int = declare_field(_BOUND, always=True)


def _read_ulimits(reader: FieldReader, key: str) -> Mapping[str, Ulimit]:
    limits = {}
    for name, mark, node in reader.read_map(key):
        path = join_field_path(join_field_path(reader.path, key), name)
        if name not in LIMITS:
            reader.report.error(
                path, mark, f"{name[:20]!r} cannot be set", f"one of: {', '.join(sorted(LIMITS))}"
            )
        if not isinstance(node, tree.Mapping):  # a single number is both limits
            alone = FieldReader(
                reader.context, MapShape("a limit", {name}), tree.Mapping({name: node}, mark, {}), path, mark
            )
            limits[name] = Ulimit(soft=(both := _BOUND.read(alone, name)), hard=both)
        elif inner := open_field_reader(reader.context, Ulimit.get_shape(), node, path):
            limits[name] = Ulimit.read(inner)
    return limits


ULIMITS: Final = FieldType[Mapping[str, Ulimit]](
    {"type": "object", "additionalProperties": {"anyOf": [{"type": "integer"}, {"type": "object"}]}},
    {},
    _read_ulimits,
    field_types.make_map_loader(Ulimit.load),
)
_SECRET: Final = TextRule(SECRET, "such as REGISTRY or lab/vision/REGISTRY", "is no name of a secret")


@dataclass(frozen=True, kw_only=True)
class RegistryLogin(Record):
    """The login for an image that is not public. A stored one has a `password` or a `secret`."""

    WHAT = "registry login"

    username: str = declare_field(field_types.text())
    password: str = declare_field(field_types.text())
    secret: str = declare_field(
        field_types.text(_SECRET),
        "the name of a secret with the password, or with USER:PASSWORD if `username` is not set",
    )
    registry: str = declare_field(
        field_types.text(), "with `build`: the registry to log in to; default: the registry of `image`"
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        """Turn a password that names a secret into `secret`, and report what is missing."""
        if not self.secret:
            reader.find("username", required="the name at the registry")
        if (password := reader.items.get("password")) is None or not _has_secret_reference(password):
            if not self.secret:
                reader.find("password", required="such as ${secret:REGISTRY}")
            return replace(self, password="") if self.secret else self
        if (match := PLACEHOLDER_OF_SECRET.fullmatch(self.password)) is None:
            reader.error(
                "password", "a password is one secret and nothing else", "such as ${secret:REGISTRY}"
            )
        elif error := _SECRET.describe_violation(match[1]):
            reader.error("password", error, _SECRET.hint)
        return replace(self, password="", secret=match[1] if match else "")
