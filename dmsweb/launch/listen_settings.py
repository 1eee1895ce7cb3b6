"""The address, port and TLS of a site, which `up` remembers until they are changed. Standard library only.

They describe one machine, so they are stored in run/, which no backup contains. The systemd service remembers nothing,
because its unit and its settings file have these values.
"""

import os
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.product import DEFAULT_PORT, DMS
from capabilities.rules.refusal import Refusal
from dmsweb.env import is_tls_self_signed, needs_own_tls
from dmsweb.home import Home
from dmsweb.launch import control
from dmsweb.launch.hosts import membership
from dmsweb.launch.listen import LOOPBACK, is_own_address
from dmsweb.launch.processes import members, table

SETTINGS_FILE = ("run", "listen.json")


@dataclass(frozen=True, slots=True)
class ListenOptions:
    """The settings that a command was given. None keeps the remembered value, and port 0 means any free port."""

    bind: str | None = None
    port: int | None = None
    tls: bool | None = None
    # Nothing says that a proxy or a trusted network protects the logins.
    needs_own_tls: bool = False


@dataclass(frozen=True, slots=True)
class ListenSettings:
    """Where a site listens, and whether it serves HTTPS with its own certificate."""

    bind: str = LOOPBACK
    port: int = DEFAULT_PORT
    tls: bool = False

    def apply(self, options: ListenOptions) -> ListenSettings:
        """Return these settings with the values that `options` has. Leaving the loopback address turns TLS on."""
        bind = self.bind if options.bind is None else options.bind
        exposes_logins = options.needs_own_tls and is_loopback_host(self.bind) and not is_loopback_host(bind)
        return ListenSettings(
            bind=bind,
            port=self.port if options.port is None else options.port,
            tls=(self.tls or exposes_logins) if options.tls is None else options.tls,
        )

    def describe(self) -> str:
        """Return the settings in words."""
        scope = " (only this machine)" if is_loopback_host(self.bind) else ""
        protocol = "HTTPS with its own certificate" if self.tls else "plain HTTP"
        return f"{self.bind}{scope}, port {self.port}, {protocol}"

    def format_command(self) -> str:
        """Return the command that starts a site with these settings."""
        return f"DMS_TLS={'self' if self.tls else 'off'} {DMS} up --bind {self.bind} --port {self.port}"


def read_listen_options(bind: str | None = None, port: int | None = None) -> ListenOptions:
    """Return the options of a command together with DMS_PORT and DMS_TLS. Raises Refusal if one is not valid."""
    if bind is not None and not bind.strip():
        raise Refusal("cannot_start", "--bind is empty", hint=f"give an address, such as {LOOPBACK}")
    return ListenOptions(
        bind,
        _read_port_variable() if port is None else port,
        _read_tls_variable(),
        needs_own_tls=needs_own_tls(),
    )


def _read_port_variable() -> int | None:
    text = os.environ.get("DMS_PORT", "")
    if text and not (text.isascii() and text.isdecimal() and int(text) <= 65535):
        raise Refusal("cannot_start", f"DMS_PORT is {text!r}", hint="set it to a number from 0 to 65535")
    return int(text) if text else None


def _read_tls_variable() -> bool | None:
    if "DMS_TLS" not in os.environ and not os.environ.get("DMS_TLS_FILE"):
        return None
    try:
        return is_tls_self_signed()
    except ValueError as error:
        raise Refusal("cannot_start", str(error)) from None


def load_remembered_settings(home: Home) -> ListenSettings:
    """Return the settings with which a plain `up` starts the site."""
    stored = table.read_json(home.path(*SETTINGS_FILE))
    return ListenSettings(
        bind=str(stored.get("bind") or LOOPBACK),
        port=control.read_last_port(home) or DEFAULT_PORT,
        tls=stored.get("tls") is True,
    )


def remember_settings(home: Home, settings: ListenSettings) -> None:
    """Store the address and TLS of a start that has succeeded. The supervisor stores the port that it got."""
    if not home.is_service_home:
        table.write_json(home.path(*SETTINGS_FILE), {"bind": settings.bind, "tls": settings.tls})


def choose_usable_settings(home: Home, options: ListenOptions) -> ListenSettings:
    """Return the settings for a start now. A remembered address that is gone is replaced by 127.0.0.1."""
    settings = load_remembered_settings(home).apply(options)
    # One of several hosts must not become the leader at an address that the others cannot reach.
    if options.bind is None and not membership.is_host(home) and not is_own_address(settings.bind):
        return replace(settings, bind=LOOPBACK)
    return settings


def read_running_settings(home: Home) -> ListenSettings | None:
    """Return the settings of the running site; None if nothing listens on this machine."""
    site = table.read_json(home.path("run", "site.json")) if table.find_supervisor_pid(home) else {}
    urls = members.list_site_urls(home)
    if not urls or site.get("leads") is False:
        return None
    url = urlsplit(urls[0])
    return ListenSettings(
        bind=site.get("bind") or url.hostname or LOOPBACK, port=url.port or 0, tls=url.scheme == "https"
    )


def confirm_running_settings(home: Home, options: ListenOptions) -> None:
    """Remember options that the running site already has. Refuse others, because they would have no effect."""
    running = read_running_settings(home) or _load_host_settings(home)
    if running is None:
        return
    options = replace(options, port=options.port or None)  # the port in use is as good as any free one
    if running.apply(options) == running:
        if options.bind is not None:  # this forgets an address that is gone
            remember_settings(home, running)
        return
    if home.is_service_home:
        hint = "the service takes its address and port from `sudo dms site install`"
    else:
        hint = (
            f"run `{DMS} site down`, then `{running.apply(options).format_command()}`; "
            "its workloads continue meanwhile"
        )
    raise Refusal(
        "already_running",
        f"the site runs already with other settings: {running.describe()}",
        status=409,
        hint=hint,
    )


def _load_host_settings(home: Home) -> ListenSettings | None:
    """Return the settings with which one of several hosts listens once it leads."""
    own = membership.read(home)
    if own is None or not own.is_host:
        return None
    remembered = load_remembered_settings(home)
    return ListenSettings(
        bind=own.bind if remembered.bind == LOOPBACK else remembered.bind,
        port=own.port,
        tls=remembered.tls or own.settings.get("DMS_TLS") == "self",
    )


def describe_lost_address(home: Home) -> str:
    """Return the warning for a site that does not listen on its remembered address; empty if it does."""
    running, remembered = read_running_settings(home), load_remembered_settings(home).bind
    if running is None or running.bind != LOOPBACK or remembered == LOOPBACK:
        return ""
    if is_own_address(remembered):
        return f"the site does not listen on {remembered}. To change that, run `{DMS} site down`, then `{DMS} up`"
    return (
        f"{remembered} is no longer an address of this machine, so the site listens only on {LOOPBACK} until a "
        f"start finds that address again. To choose another, run `{DMS} site down`, then "
        f"`DMS_TLS=self {DMS} up --bind ADDRESS`; `--bind {LOOPBACK}` forgets it"
    )
