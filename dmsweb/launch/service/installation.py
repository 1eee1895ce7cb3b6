"""Installs the site, or a further machine of it, as a systemd service; brings it to another release; removes it."""

from __future__ import annotations

import json
import os
import shutil
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from capabilities.rules.product import DMS, INSTALLED
from capabilities.rules.refusal import Refusal
from dmsweb.launch import affected_work, control, shared
from dmsweb.launch.assets import assets
from dmsweb.launch.hosts import membership
from dmsweb.launch.service import change, places, postgresql, publication, release, unit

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
class Options:
    """The options of an installation. `address`: where other machines reach this one; `link` invites it to a site."""

    address: str = ""
    port: int = 8765
    link: str = ""
    node: str = ""
    # The URL of a PostgreSQL that the site uses in place of one on this machine.
    database: str = ""


def install(options: Options, say: Callable[[str], None]) -> dict[str, Any]:
    """Install the service or change its options; return its address and, for a new site, a login link."""
    _check()
    _account(say)
    folder = _release(say)
    if options.link:
        return _worker(options, folder, say)
    settings = {**(places.settings() or unit.environment()), "DMS_HOME": str(places.HOME.root)}
    arguments = ["up", "--port", str(options.port)]
    if options.address:
        settings["DATABASE_URL"] = _database(options, settings, say)
        settings["DMS_BROKER_LISTEN"] = f"{options.address}:{BROKER_PORT}"
        if "DMS_PUBLIC_URL" not in settings:
            settings["DMS_TLS"] = "self"
        arguments += ["--bind", options.address]
    change.apply(change.Wanted(folder, arguments, "site", settings), say)
    _finish(settings, say)
    status = control.status(places.HOME)
    return {"url": status["url"], "login": _login_link(), "release": folder.name, **_containers()}


def _database(options: Options, settings: Mapping[str, str], say: Callable[[str], None]) -> str:
    """Return the address of the database that the site shares; make one on this machine unless it has another."""
    known = settings.get("DATABASE_URL", "")
    if options.database and (fault := shared.database_fault(options.database)):
        raise Refusal(
            "not_shared", fault, hint=f"write {shared.DATABASE_HINT.partition('=')[2]} into the file"
        )
    if options.database and known not in ("", options.database):
        hint = f"stop the service, copy it with pg_dump and pg_restore, and change DATABASE_URL in {places.SETTINGS}"
        raise Refusal("home_in_use", "the site has another PostgreSQL database", status=409, hint=hint)
    if options.database or ("DMS_BROKER_LISTEN" in settings and known and not postgresql.is_own(settings)):
        return options.database or known
    return postgresql.ensure(options.address, postgresql.password_in(known), say)


def upgrade(say: Callable[[str], None]) -> dict[str, Any]:
    """Bring the installed service to the release of this command. Its other machines follow by themselves."""
    _check()
    text = places.UNIT.read_text() if places.UNIT.exists() else ""
    line = next((line for line in text.splitlines() if line.startswith("ExecStart=")), "")
    if not line or release.current() is None:
        raise Refusal("not_installed", "no service is installed here", status=404, hint=f"sudo {DMS} install")
    before, folder = release.current(), _release(say)
    if folder == before:
        raise Refusal(
            "same_release",
            f"the service runs release {folder.name} already, which is that of this command",
            status=409,
            hint="first install the new package, or update the checkout, and run the command from there",
        )
    arguments = line.split()[1:]
    settings = places.settings()
    change.apply(
        change.Wanted(folder, arguments, "worker node" if "worker" in arguments else "site", settings), say
    )
    _finish(settings, say)
    release.tidy()
    return {
        "release": folder.name,
        "before": before.name if before else "",
        "url": control.status(places.HOME)["url"],
    }


def preview_uninstall(*, purge: bool) -> list[str]:
    """Return a warning about each piece of work that needs the service of this machine."""
    _check()
    python = places.CURRENT / "bin" / "python"
    if not (places.UNIT.exists() and python.exists()):
        return []
    options = [affected_work.PURGE] if purge else []
    return affected_work.read_warnings(places.as_user(python, *affected_work.ARGUMENTS, *options))


def uninstall(say: Callable[[str], None], *, purge: bool) -> dict[str, Any]:
    """Remove the service and its code. With `purge`, also its data, its workloads, its database and its user."""
    _check()
    if not places.UNIT.exists():
        raise Refusal(
            "not_installed", "no service is installed here", status=404, hint="there is nothing to remove"
        )
    has_left = (shared.kept(places.HOME) is not None or membership.is_host(places.HOME)) and _leave()
    unit.stop()
    if purge:
        say("ending the workloads of this machine")
        done = places.as_user(places.CURRENT / "bin" / "python", "-P", "-c", CLEARING)
        if done.returncode:
            say(f"some workloads may remain: {done.stderr.strip()[-300:]}")
    places.UNIT.unlink()
    unit.systemctl("daemon-reload")
    settings = places.settings()
    places.COMMAND.unlink(missing_ok=True)
    _delete(places.CODE)
    if purge:
        if not has_left and postgresql.is_own(settings):
            postgresql.remove()
        shutil.rmtree(places.SETTINGS.parent, ignore_errors=True)
        _delete(places.HOME.root)
        places.run(["userdel", places.USER], "removing the user")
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


def _check() -> None:
    if os.geteuid():
        raise Refusal("needs_root", "a service can only be installed by root", hint=f"sudo {DMS} install")
    unit.check()


def _account(say: Callable[[str], None]) -> None:
    import grp
    import pwd

    try:
        pwd.getpwnam(places.USER)
    except KeyError:
        say(f"creating the user {places.USER}")
        home = str(places.HOME.root)
        options = ["--system", "--user-group", "--home-dir", home, "--shell", "/usr/sbin/nologin"]
        places.run(["useradd", *options, places.USER], "creating the user")
    # Without the group, containers are not possible. It gives the service root's power over this machine.
    for group in ("docker", "kvm"):
        try:
            members = grp.getgrnam(group).gr_mem
        except KeyError:
            continue
        if places.USER not in members:
            places.run(["usermod", "-aG", group, places.USER], "changing the user's groups")
    places.HOME.root.mkdir(mode=0o700, parents=True, exist_ok=True)
    places.own(places.HOME.root)


def _release(say: Callable[[str], None]) -> Path:
    if not INSTALLED:
        assets(say)
    return release.copy(say)


def _worker(options: Options, folder: Path, say: Callable[[str], None]) -> dict[str, Any]:
    from dmsweb.cli.launch.redeem import redeem

    if control.has_site(places.HOME):
        raise Refusal(
            "home_in_use",
            f"{places.HOME.root} has the data of a site, and a further machine of another site needs none",
            status=409,
            hint=f"sudo {DMS} uninstall --purge deletes it; sudo {DMS} backup FILE saves it before",
        )
    places.HOME.create()
    site = redeem(options.link, say, places.HOME)
    shared.keep(places.HOME, site)
    publication.trust(site.database_url)
    places.own(places.HOME.root)
    node = options.node or socket.gethostname().partition(".")[0]
    settings = {"DMS_HOME": str(places.HOME.root), **places.settings()}
    change.apply(change.Wanted(folder, ["worker", "--node", node], "worker node", settings), say)
    _finish({}, say)
    status = control.status(places.HOME)
    found = release.current()
    return {
        "node": status["node"],
        "did": status["did"],
        "release": found.name if found else "",
        **_containers(),
    }


def _finish(settings: Mapping[str, str], say: Callable[[str], None]) -> None:
    """Put the command on the path, and offer the release to the site's other machines."""
    places.COMMAND.write_text(
        COMMAND.format(settings=places.SETTINGS, command=places.CURRENT / "bin" / "dms")
    )
    places.COMMAND.chmod(0o755)
    present = release.current()
    if "DATABASE_URL" in settings and present:
        say("offering the release to the other machines of the site")
        publication.publish(settings["DATABASE_URL"], present)


def _login_link() -> str:
    done = places.as_user(places.CURRENT / "bin" / "dms", "user", "login-link", "--json")
    try:
        return str(json.loads(done.stdout)["login_url"])
    except (ValueError, KeyError):
        return ""


def _containers() -> dict[str, str]:
    """Return why the node can run no containers, if so."""
    import grp

    try:
        grp.getgrnam("docker")
    except KeyError:
        return {
            "lacks": "no Docker Engine: only sandboxes run here; apt-get install docker.io, then install again"
        }
    return {}


def _leave() -> bool:
    """Take this machine out of its site; return False if it is the last host, with which the site ends."""
    done = places.as_user(places.CURRENT / "bin" / "dms", "worker", "leave", "--json")
    if done.returncode:
        try:
            problem = json.loads(done.stdout)
        except ValueError:
            problem = {"detail": done.stderr.strip()[-300:]}
        if problem.get("type") == "urn:dms:problem:last_host":
            return False
        raise Refusal(
            "cannot_leave",
            f"this node cannot leave its site: {problem['detail']}",
            status=409,
            hint=problem.get("hint") or f"{DMS} drain --node NAME --stop at the host node ends its work",
        )
    return True
