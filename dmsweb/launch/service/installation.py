"""Installs the site, or a further machine of it, as a systemd service; brings it to another release; removes it."""

import json
import os
import shutil
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any
lazy import grp
lazy import pwd

from capabilities.rules.product import DEFAULT_PORT, DMS, INSTALLED
from capabilities.rules.refusal import Refusal
from dmsweb.launch import affected_work, control, site_addresses
from dmsweb.launch.assets import update_static_assets
from dmsweb.launch.hosts import membership
from dmsweb.launch.service import change, places, polkit, postgresql, publication, release, unit
lazy from dmsweb.cli.launch.redeem import redeem_worker_invitation

BROKER_PORT = 6379
# `dmsweb` comes first, because it puts the other packages of the product on the path.
CLEARING = "import dmsweb, sys; from workers.runtime.clearing import main; sys.exit(main())"
COMMAND = """#!/bin/sh
# The command of the installed service. Root works on the service's site, others on the one they logged in to.
if [ "$(id -u)" = 0 ] && [ -z "$DMS_HOME$DMS_URL" ]; then
  set -a
  . {settings}
  set +a
fi
exec {command} "$@"
"""


@dataclass(frozen=True, slots=True)
class InstallOptions:
    """The options of an installation. `address`: where other machines reach this one; `link` invites it to a site."""

    address: str = ""
    port: int | None = None
    link: str = ""
    node: str = ""
    # The URL of a PostgreSQL that the site uses in place of one on this machine.
    database: str = ""


def install(options: InstallOptions, report: Callable[[str], None]) -> dict[str, Any]:
    """Install the service or change its options; return its address and, for a new site, a login link."""
    _require_root_and_systemd()
    _ensure_service_user(report)
    _allow_blocking_sleep()
    folder = _copy_release(report)
    if options.link:
        return _install_worker_node(options, folder, report)
    settings = {**(places.read_settings() or unit.read_environment()), "DMS_HOME": str(places.HOME.root)}
    if options.address:
        settings["DATABASE_URL"] = _ensure_database(options, settings, report)
        settings["DMS_BROKER_LISTEN"] = f"{options.address}:{BROKER_PORT}"
        if "DMS_PUBLIC_URL" not in settings:
            settings["DMS_TLS"] = "self"
    arguments = _build_site_arguments(options, settings)
    change.apply(change.DesiredService(folder, arguments, "site", settings), report)
    _install_command_and_publish(settings, report)
    status = control.read_site_status(places.HOME)
    return {
        "url": status["url"],
        "login": _create_login_link(),
        "release": folder.name,
        **_describe_missing_docker(),
    }


def _build_site_arguments(options: InstallOptions, settings: Mapping[str, str]) -> list[str]:
    """Return the service's command line. An option that is left out keeps its installed value."""
    installed = dict(pairwise(unit.read_arguments()))
    arguments = ["up", "--port", str(options.port or installed.get("--port", DEFAULT_PORT))]
    address = options.address or installed.get("--bind")
    # Without this setting, the address is from a hand-written unit, and `install` has not set up TLS for it.
    if address and "DMS_BROKER_LISTEN" in settings:
        arguments += ["--bind", address]
    return arguments


def _ensure_database(
    options: InstallOptions, settings: Mapping[str, str], report: Callable[[str], None]
) -> str:
    """Return the address of the database that the site shares; make one on this machine unless it has another."""
    current_url = settings.get("DATABASE_URL", "")
    if options.database and (problem := site_addresses.describe_database_problem(options.database)):
        raise Refusal(
            "not_shared",
            problem,
            hint=f"write {site_addresses.DATABASE_HINT.partition('=')[2]} into the file",
        )
    if options.database and current_url not in ("", options.database):
        hint = f"stop the service, copy it with pg_dump and pg_restore, and change DATABASE_URL in {places.SETTINGS}"
        raise Refusal("home_in_use", "the site has another PostgreSQL database", status=409, hint=hint)
    if options.database or (
        "DMS_BROKER_LISTEN" in settings and current_url and not postgresql.is_managed_database(settings)
    ):
        return options.database or current_url
    return postgresql.ensure_database(options.address, postgresql.extract_role_password(current_url), report)


def upgrade(report: Callable[[str], None]) -> dict[str, Any]:
    """Bring the installed service to the release of this command. Its other machines follow by themselves."""
    _require_root_and_systemd()
    arguments = unit.read_arguments()
    if not arguments or release.find_current() is None:
        raise Refusal(
            "not_installed", "no service is installed here", status=404, hint=f"sudo {DMS} site install"
        )
    before, folder = release.find_current(), _copy_release(report)
    if folder == before:
        raise Refusal(
            "same_release",
            f"the service runs release {folder.name} already, which is that of this command",
            status=409,
            hint="first install the new package, or update the checkout, and run the command from there",
        )
    settings = places.read_settings()
    _allow_blocking_sleep()
    change.apply(
        change.DesiredService(
            folder, arguments, "worker node" if "worker" in arguments else "site", settings
        ),
        report,
    )
    _install_command_and_publish(settings, report)
    release.delete_old_releases()
    return {
        "release": folder.name,
        "before": before.name if before else "",
        "url": control.read_site_status(places.HOME)["url"],
    }


def preview_uninstall(*options: str) -> list[str]:
    """Return a warning about each piece of work that needs this service. `affected_work` has the options."""
    _require_root_and_systemd()
    python = places.CURRENT / "bin" / "python"
    if not (places.UNIT.exists() and python.exists()):
        return []
    return affected_work.read_warnings(places.run_as_service_user(python, *affected_work.ARGUMENTS, *options))


def uninstall(report: Callable[[str], None], *, purge: bool) -> dict[str, Any]:
    """Remove the service and its code. With `purge`, also its data, its workloads, its database and its user."""
    _require_root_and_systemd()
    if not places.UNIT.exists():
        raise Refusal(
            "not_installed", "no service is installed here", status=404, hint="there is nothing to remove"
        )
    has_left = (
        site_addresses.load_addresses(places.HOME) is not None or membership.is_host(places.HOME)
    ) and _leave_site()
    unit.stop()
    if purge:
        report("ending the workloads of this machine")
        completed = places.run_as_service_user(places.CURRENT / "bin" / "python", "-P", "-c", CLEARING)
        if completed.returncode:
            report(f"some workloads may remain: {completed.stderr.strip()[-300:]}")
    places.UNIT.unlink()
    unit.systemctl("daemon-reload")
    settings = places.read_settings()
    places.COMMAND.unlink(missing_ok=True)
    polkit.get_rule_path(unit.NAME).unlink(missing_ok=True)
    _delete(places.CODE)
    if purge:
        if not has_left and postgresql.is_managed_database(settings):
            postgresql.drop_database()
        shutil.rmtree(places.SETTINGS.parent, ignore_errors=True)
        _delete(places.HOME.root)
        places.run_system_command(["userdel", places.USER], "removing the user")
    return {"purged": purge, "home": "" if purge else str(places.HOME.root)}


def _delete(folder: Path) -> None:
    """Delete a folder. If it is a disk of its own, only its content can go."""
    for path in folder.iterdir() if folder.is_dir() else ():
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    with suppress(OSError):
        folder.rmdir()


def _require_root_and_systemd() -> None:
    if os.geteuid():
        raise Refusal(
            "needs_root", "a service can only be installed by root", hint=f"sudo {DMS} site install"
        )
    unit.require_systemd()


def _ensure_service_user(report: Callable[[str], None]) -> None:
    try:
        pwd.getpwnam(places.USER)
    except KeyError:
        report(f"creating the user {places.USER}")
        home = str(places.HOME.root)
        options = ["--system", "--user-group", "--home-dir", home, "--shell", "/usr/sbin/nologin"]
        places.run_system_command(["useradd", *options, places.USER], "creating the user")
    # Without the group, containers are not possible. It gives the service root's power over this machine.
    for group in ("docker", "kvm"):
        try:
            members = grp.getgrnam(group).gr_mem
        except KeyError:
            continue
        if places.USER not in members:
            places.run_system_command(["usermod", "-aG", group, places.USER], "changing the user's groups")
    places.HOME.root.mkdir(mode=0o700, parents=True, exist_ok=True)
    places.chown_to_service_user(places.HOME.root)


def _allow_blocking_sleep() -> None:
    if polkit.RULES.is_dir():
        rule = polkit.get_rule_path(unit.NAME)
        rule.write_text(polkit.render_rule(places.USER))
        rule.chmod(0o644)


def _copy_release(report: Callable[[str], None]) -> Path:
    if not INSTALLED:
        update_static_assets(report)
    return release.copy_running_release(report)


def _install_worker_node(
    options: InstallOptions, folder: Path, report: Callable[[str], None]
) -> dict[str, Any]:
    if control.has_hosted_site(places.HOME):
        raise Refusal(
            "home_in_use",
            f"{places.HOME.root} has the data of a site, and a further machine of another site needs none",
            status=409,
            hint=f"sudo {DMS} site uninstall --purge deletes it; sudo {DMS} site backup FILE saves it before",
        )
    places.HOME.create()
    site = redeem_worker_invitation(options.link, report, places.HOME)
    site_addresses.save_addresses(places.HOME, site)
    publication.trust_release_signer(site.database_url)
    places.chown_to_service_user(places.HOME.root)
    node = options.node or socket.gethostname().partition(".")[0]
    settings = {"DMS_HOME": str(places.HOME.root), **places.read_settings()}
    change.apply(change.DesiredService(folder, ["worker", "--node", node], "worker node", settings), report)
    _install_command_and_publish({}, report)
    status = control.read_site_status(places.HOME)
    current_release = release.find_current()
    return {
        "node": status["node"],
        "did": status["did"],
        "release": current_release.name if current_release else "",
        **_describe_missing_docker(),
    }


def _install_command_and_publish(settings: Mapping[str, str], report: Callable[[str], None]) -> None:
    """Put the command on the path, and offer the release to the site's other machines."""
    places.COMMAND.write_text(
        COMMAND.format(settings=places.SETTINGS, command=places.CURRENT / "bin" / "dms")
    )
    places.COMMAND.chmod(0o755)
    present = release.find_current()
    if "DATABASE_URL" in settings and present:
        report("offering the release to the other machines of the site")
        publication.publish_release(settings["DATABASE_URL"], present, report)


def _create_login_link() -> str:
    completed = places.run_as_service_user(places.CURRENT / "bin" / "dms", "people", "login-link", "--json")
    try:
        return str(json.loads(completed.stdout)["login_url"])
    except ValueError, KeyError:
        return ""


def _describe_missing_docker() -> dict[str, str]:
    """Return why the node can run no containers, if so."""
    try:
        grp.getgrnam("docker")
    except KeyError:
        return {
            "lacks": "no Docker Engine: only sandboxes run here; apt-get install docker.io, then install again"
        }
    return {}


def _leave_site() -> bool:
    """Take this machine out of its site; return False if it is the last host, with which the site ends."""
    completed = places.run_as_service_user(places.CURRENT / "bin" / "dms", "worker", "leave", "--json")
    if completed.returncode:
        try:
            problem = json.loads(completed.stdout)
        except ValueError:
            problem = {"detail": completed.stderr.strip()[-300:]}
        if problem.get("type") == "urn:dms:problem:last_host":
            return False
        raise Refusal(
            "cannot_leave",
            f"this machine cannot leave its site: {problem['detail']}",
            status=409,
            hint=problem.get("hint")
            or f"{DMS} machines drain --node NAME --stop at the host node ends its work",
        )
    return True
