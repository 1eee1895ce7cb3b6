"""Says which setting of the kernel keeps users from making the namespaces of a sandbox, and the least that helps."""

import shlex
import shutil
from pathlib import Path
from typing import Final

SETTINGS: Final = Path("/proc/sys")
PROFILE_FILE: Final = "/etc/apparmor.d/dms-sandbox"
INSTALL: Final = "install bubblewrap (apt-get install bubblewrap)"


def describe_namespace_fix(settings: Path = SETTINGS) -> str:
    """Return what lets this machine's users make the namespaces."""
    if _read_sysctl(settings, "user.max_user_namespaces") == "0":
        return "allow user namespaces: sudo sysctl -w user.max_user_namespaces=15000"
    if _read_sysctl(settings, "kernel.unprivileged_userns_clone") == "0":
        return "allow user namespaces: sudo sysctl -w kernel.unprivileged_userns_clone=1"
    if _read_sysctl(settings, "kernel.apparmor_restrict_unprivileged_userns") != "1":
        return "run the site where it may make user namespaces; a container usually forbids that"
    if (program := shutil.which("bwrap")) is None:
        return INSTALL
    write = f"echo {shlex.quote(format_apparmor_profile(Path(program).resolve()))} | sudo tee {PROFILE_FILE}"
    return f"give bubblewrap an AppArmor profile: {write} && sudo apparmor_parser -r {PROFILE_FILE}"


def format_apparmor_profile(program: Path) -> str:
    """Return an AppArmor profile that lets one program make user namespaces, and changes nothing else."""
    return f'abi <abi/4.0>, profile dms-sandbox "{program}" flags=(unconfined) {{ userns, }}'


def _read_sysctl(settings: Path, name: str) -> str:
    try:
        return settings.joinpath(*name.split(".")).read_text().strip()
    except OSError:
        return ""  # this kernel has no such setting
