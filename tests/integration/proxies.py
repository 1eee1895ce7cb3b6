"""nginx and Caddy as Debian ships them, with the settings in deploy/. Only places and ports are this machine's."""

import os
import re
import socket
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from tests.support.require import ROOT, require
from tests.support.services import wait_for

# The folder with certificate.pem and key.pem, the port for TLS, that for plain HTTP, and the site's port.
Proxy = Callable[[Path, int, int, int], AbstractContextManager[None]]


@contextmanager
def nginx(folder: Path, secure: int, plain: int, site: int) -> Iterator[None]:
    """Run nginx; its access log is in `folder`."""
    program = require("nginx")
    places = {
        r"listen 80;": f"listen 127.0.0.1:{plain};",
        r"listen 443 ": f"listen 127.0.0.1:{secure} ",
        r"/etc/ssl/dms/fullchain.pem": f"{folder}/certificate.pem",
        r"/etc/ssl/dms/privkey.pem": f"{folder}/key.pem",
        r"127\.0\.0\.1:8765": f"127.0.0.1:{site}",
    }
    text = _here("nginx.conf", places).replace("/var/log/nginx", str(folder))
    (folder / "site.conf").write_text(text)
    folders = "".join(
        f"{name}_temp_path {folder}/{name};\n"
        for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    (folder / "nginx.conf").write_text(
        f"daemon off; pid {folder}/pid; error_log {folder}/error.log;\n"
        f"events {{}}\nhttp {{ access_log off;\n{folders}include {folder}/site.conf; }}\n"
    )
    command = [program, "-p", str(folder), "-e", f"{folder}/error.log", "-c", f"{folder}/nginx.conf"]
    tried = subprocess.run([*command, "-t"], capture_output=True, text=True, timeout=60)
    assert tried.returncode == 0, tried.stderr
    assert "[warn]" not in tried.stderr
    with _running(command, secure):
        yield


@contextmanager
def caddy(folder: Path, secure: int, plain: int, site: int) -> Iterator[None]:
    """Run Caddy with the test's certificate for the site, and with its own authority for all other names.

    It answers nothing on the port `plain`.
    """
    program = require("caddy")
    places = {
        r"^dms\.example\.org \{": f"https://localhost:{secure} {{\n\tbind 127.0.0.1\n"
        f"\ttls {folder}/certificate.pem {folder}/key.pem",
        r"^https:// \{": f"https://:{secure} {{\n\tbind 127.0.0.1",
        r"^\t\ton_demand$": "\t\ton_demand\n\t\tissuer internal",
        r"^\{$": "{\n\tadmin off\n\tauto_https disable_redirects\n\tskip_install_trust",
        r"(?<=ask http://)127\.0\.0\.1:8765": f"127.0.0.1:{site}",
        r"(?<=reverse_proxy )127\.0\.0\.1:8765": f"127.0.0.1:{site}",
    }
    text = _here("Caddyfile", places)
    (folder / "Caddyfile").write_text(text)
    own = {name: str(folder) for name in ("HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME")}
    command = [program, "run", "--adapter", "caddyfile", "--config", str(folder / "Caddyfile")]
    with _running(command, secure, own):
        yield


PROXIES: dict[str, Proxy] = {"nginx": nginx, "caddy": caddy}


def _here(name: str, places: Mapping[str, str]) -> str:
    text = (ROOT / "deploy" / name).read_text()
    for pattern, here in places.items():
        text, count = re.subn(pattern, here, text, flags=re.MULTILINE)
        assert count == 1, pattern
    return text


@contextmanager
def _running(command: Sequence[str], port: int, more: Mapping[str, str] | None = None) -> Iterator[None]:
    with subprocess.Popen(command, env={**os.environ, **(more or {})}, stderr=subprocess.DEVNULL) as process:
        try:
            wait_for(lambda: _listens(port), timeout_s=60, what=command[0])
            yield
        finally:
            process.terminate()


def _listens(port: int) -> bool:
    with socket.socket() as link:
        return link.connect_ex(("127.0.0.1", port)) == 0
