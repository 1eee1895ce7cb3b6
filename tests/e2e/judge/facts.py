"""The facts of a container that the judge compares, and the members of a compose file that decide each of them."""

from collections.abc import Mapping
from typing import Any

# Fields of `docker inspect`, with the members whose mention by `deploy` announces a difference.
CONFIG = {
    "Cmd": ("command",),
    "Entrypoint": ("entrypoint",),
    "User": ("user",),
    "WorkingDir": ("working_dir",),
    "Tty": ("tty",),
    "OpenStdin": ("stdin_open",),
    "StopSignal": ("stop_signal",),
    "Domainname": ("domainname",),
}
HOST = {
    "CapAdd": ("cap_add",),
    "CapDrop": ("cap_drop",),
    "SecurityOpt": ("security_opt",),
    "Privileged": ("privileged",),
    "CpusetCpus": ("cpuset",),
    "Dns": ("dns",),
    "DnsOptions": ("dns_opt",),
    "DnsSearch": ("dns_search",),
    "ExtraHosts": ("extra_hosts",),
    "GroupAdd": ("group_add",),
    "Init": ("init",),
    "ReadonlyRootfs": ("read_only",),
    "ShmSize": ("shm_size",),
    "Sysctls": ("sysctls",),
    "Tmpfs": ("tmpfs", "volumes"),
    "Ulimits": ("ulimits",),
    "UTSMode": ("uts",),
}
# The node sets these for every container (docs/services/compose-and-apps.md).
# They are compared where the file names them.
LIMITS = {
    "Memory": ("mem_limit", "deploy"),
    "NanoCpus": ("cpus", "deploy"),
    "PidsLimit": ("pids_limit", "deploy"),
    "OomScoreAdj": ("oom_score_adj",),
}
MEMBERS = {
    **CONFIG,
    **HOST,
    **LIMITS,
    "Hostname": ("hostname",),
    "variable": ("environment", "env_file"),
    "label": ("labels", "label_file"),
    "mount": ("volumes", "configs", "secrets"),
    "port": ("ports",),
    "exposed": ("expose",),
    "reaches": ("networks", "network_mode"),
    "way-out": ("networks", "network_mode"),
}
# Podman gives this limit to a container that asks for none.
PODMAN_PIDS = 2048
OWN_LABELS = ("com.docker.compose.", "dms.")

Facts = dict[str, Any]


def facts(one: Mapping[str, Any], everybody: Mapping[str, Mapping[str, Any]], closed: set[str]) -> Facts:
    """Return a container's facts as a flat map. `closed` names the networks that have no way out."""
    config, host = one["Config"], one["HostConfig"]
    found = {key: config.get(key) for key in CONFIG} | {key: host.get(key) for key in (*HOST, *LIMITS)}
    for key in ("CapAdd", "CapDrop"):
        found[key] = sorted(name.removeprefix("CAP_") for name in found[key] or ())
    for key in ("ExtraHosts", "Ulimits"):
        found[key] = sorted(found[key] or (), key=str)
    found["DnsSearch"] = [domain for domain in found["DnsSearch"] or () if domain != "internal"]
    found["SecurityOpt"] = sorted(text.removesuffix(":true") for text in found["SecurityOpt"] or ())
    if config["Hostname"] not in {other["Id"][:12] for other in everybody.values()}:
        found["Hostname"] = config["Hostname"]
    # The values keep their `=`, so that an empty one differs from none.
    found |= {f"variable {text.partition('=')[0]}": text for text in config["Env"] or () if "=" in text}
    # Podman lists the host name among the variables, too. Docker sets the same one without listing it.
    if found.get("variable HOSTNAME") == f"HOSTNAME={config['Hostname']}":
        del found["variable HOSTNAME"]
    labels = config["Labels"] or {}
    found |= {f"label {key}": f"={labels[key]}" for key in labels if not key.startswith(OWN_LABELS)}
    found |= {f"mount {mount['Destination']}": "rw" if mount["RW"] else "ro" for mount in one["Mounts"]}
    found |= {f"exposed {port}": True for port in config.get("ExposedPorts") or ()}
    for port, bindings in (host["PortBindings"] or {}).items():
        found[f"port {port}"] = sorted({binding["HostIp"] or "0.0.0.0" for binding in bindings})
    networks = _networks(one, everybody)
    found["way-out"] = bool(networks - closed)
    for name, other in everybody.items():
        found[f"reaches {name}"] = bool((networks & _networks(other, everybody)) - {"none"})
    return {key: value for key, value in found.items() if value}


def _networks(one: Mapping[str, Any], everybody: Mapping[str, Mapping[str, Any]]) -> set[str]:
    """Return the networks of a container, or of the one whose network it has joined."""
    joined = one["HostConfig"]["NetworkMode"].partition("container:")[2]
    for other in everybody.values():
        if joined and joined in (other["Id"], other["Name"].lstrip("/")):
            return _networks(other, everybody)
    return set(one["NetworkSettings"]["Networks"])


def silent_differences(service: str, theirs: Facts, ours: Facts, listed: list[str]) -> list[str]:
    """Return the differences whose members are not among the paths that `deploy` has listed."""
    found = []
    for key in sorted(theirs.keys() | ours.keys()):
        kind = key.partition(" ")[0]
        if theirs.get(key) == ours.get(key):
            continue
        # Compose leaves these to the engine: no limit, and a random host name.
        if key not in theirs and kind in (*LIMITS, "Hostname"):
            continue
        if (key, theirs.get(key)) == ("PidsLimit", PODMAN_PIDS):
            continue
        paths = tuple(f"services.{service}.{member}" for member in MEMBERS[kind])
        if not any(path.startswith(paths) for path in listed):
            found.append(f"{service}: {key} is {theirs.get(key)!r} with Compose, and {ours.get(key)!r} here")
    return found
