#!/usr/bin/python3
"""Stands in for a program that cannot be had here. It runs inside images; /stand-in.json has the image's facts.

It refuses to start without its variables, writes to its folders as its user, connects to its database and cache, and
answers on its ports: GET returns `true` and the number of rows that it has written, one for each start.
"""

from __future__ import annotations

import fnmatch
import http.server
import json
import os
import re
import shutil
import signal
import socket
import sys
import threading
import time
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

PATIENCE_S = 60.0
DEFAULTS = {"postgres": 5432, "mysql": 3306, "redis": 6379, "http": 80, "https": 443}
_VARIABLE = re.compile(r"\{([A-Za-z0-9_.]+)(?:=([^{}]*))?\}")
_PLACE = re.compile(r"(?:jdbc:)?(?:([a-z0-9+]+)://)?(.*)")


def fail(text: str) -> None:
    """End as a program does that cannot start."""
    sys.exit(f"{Path(sys.argv[0]).name}: {text}")


def filled(text: str) -> str:
    """Return the text with its variables, or nothing if one without a default is missing."""
    missing = [name for name, default in _VARIABLE.findall(text) if name not in os.environ and not default]
    return "" if missing else _VARIABLE.sub(lambda match: os.environ.get(match[1], match[2] or ""), text)


def parsed(text: str) -> tuple[str, str, str, str, int, str]:
    """Return kind, user, password, host, port and path of an address; `postgres://a:b@jdbc:postgresql://db/x`, too."""
    match = _PLACE.fullmatch(text)
    assert match
    kind = (match[1] or "").partition("+")[0].replace("postgresql", "postgres").replace("ecto", "postgres")
    login, _, place = match[2].rpartition("@")
    if "://" in place:
        place = place.partition("://")[2]
    place, _, path = place.partition("/")
    host, _, port = place.partition(":")
    user, _, password = login.partition(":")
    number = int(port) if port.isdigit() else DEFAULTS.get(kind, 80)
    return kind, user, urllib.parse.unquote(password), host, number, path.partition("?")[0]


def reached(address: str) -> int:
    """Return the number of rows in the database after adding one, or 0 for anything that merely answers."""
    kind, user, password, host, port, path = parsed(address)
    link: Any
    if kind == "postgres":
        import psycopg2  # type: ignore[import-untyped]

        link = psycopg2.connect(host=host, port=port, user=user, password=password, dbname=path or user)
    elif kind == "mysql":
        import pymysql  # type: ignore[import-untyped]

        link = pymysql.connect(host=host, port=port, user=user, password=password, database=path)
    else:
        with socket.create_connection((host, port), timeout=5) as plain:
            if kind == "redis" or port == DEFAULTS["redis"]:
                plain.sendall(b"PING\r\n")
                assert plain.recv(64).startswith((b"+PONG", b"-NOAUTH")), "no PONG"
        return 0
    try:
        table = re.sub(r"\W", "_", str(FACTS["name"]))
        cursor = link.cursor()
        cursor.execute(f"CREATE TABLE IF NOT EXISTS starts_{table} (at DOUBLE PRECISION)")
        cursor.execute(f"INSERT INTO starts_{table} VALUES ({time.time()})")
        cursor.execute(f"SELECT COUNT(*) FROM starts_{table}")
        rows = int(cursor.fetchone()[0])
        link.commit()
        return rows
    finally:
        link.close()


def awaited(address: str, patience_s: float = PATIENCE_S) -> int:
    """Connect, again and again for a minute, as most programs do."""
    limit = time.monotonic() + patience_s
    while True:
        try:
            return reached(address)
        except Exception as error:  # noqa: BLE001
            if time.monotonic() > limit:
                fail(f"cannot use {address}: {error}")
            print(f"waiting for {address.rpartition('@')[2]}: {error}", flush=True)
            time.sleep(1)


def written(folder: str) -> int:
    """Add a line to a file in the folder; return how many there are."""
    try:
        Path(folder).mkdir(parents=True, exist_ok=True)
        file = Path(folder, "starts.txt")
        with file.open("a") as out:
            out.write(f"{time.time()}\n")
        return len(file.read_text().splitlines())
    except OSError as error:
        fail(f"cannot write to {folder}: {error}")
        return 0


def asked(url: str) -> None:
    """Exit with 0 if the address answers with a success."""
    try:
        with urllib.request.urlopen(url, timeout=5) as answer:
            print(answer.status)
    except (OSError, ValueError) as error:
        fail(str(error))


def listen(port: int, rows: int) -> None:
    """Answer HTTP on one port, and echo on the same number for UDP."""
    body = json.dumps({"status": True, "name": FACTS["name"], "rows": rows}).encode() + b"\n"

    class Answer(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(body)

        do_HEAD = do_POST = do_GET

        def log_message(self, *_: object) -> None:
            pass

    class Server(http.server.ThreadingHTTPServer):
        address_family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET

        def server_bind(self) -> None:
            if self.address_family == socket.AF_INET6:
                self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            super().server_bind()

    server = Server(("", port), Answer)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    datagrams.bind(("", port))

    def echo() -> None:
        while True:
            data, sender = datagrams.recvfrom(65_536)
            datagrams.sendto(data, sender)

    threading.Thread(target=echo, daemon=True).start()


def serve() -> None:
    """Do what the program does at its start, then answer until the stop signal."""
    for names in FACTS.get("needs", ()):
        if not any(os.environ.get(name) for name in names.split("|")):
            fail(f"the variable {names.replace('|', ' or ')} is required")
    rows = [written(folder) for folder in FACTS.get("writes", FACTS.get("volumes", ()))]
    for key in ("database", "cache"):
        if address := filled(FACTS.get(key, "")):
            rows.append(awaited(address))
    ports = {int(port) for port in FACTS.get("expose", ())}
    if os.environ.get("PORT", "").isdigit():
        ports.add(int(os.environ["PORT"]))
    for port in sorted(ports):
        listen(port, max(rows, default=0))
    print(f"{FACTS['name']} listens on {sorted(ports)} as {os.getuid()}; rows: {rows}", flush=True)
    while True:
        signal.pause()


def main() -> None:
    """Do what the command line says, as far as it matters to others."""
    # Shell scripts, which some images start with `bash NAME`, say who they are.
    me, words = Path(os.environ.pop("STAND_IN", sys.argv[0])).name, sys.argv[1:]
    if FACTS.get("first") and me == "init" and os.getpid() != 1:
        fail("can only run as process 1")
    if "health" in " ".join([me, *words[:1]]):
        asked(f"http://127.0.0.1:{FACTS['expose'][0]}/")
    elif me == "nc":
        awaited(":".join(words[-2:]), 0)
    elif me == "wait4x" and words[:1] == ["tcp"]:
        awaited(words[1], 90)
    elif me == "mc" and "://" in " ".join(words):
        awaited(next(word for word in words if "://" in word), 5)
    elif me == "node" and words[:1] == ["-e"]:
        match = re.search(r"https?://[^'\"]+", words[1])
        asked(match[0]) if match else None
    elif me == "psql-url":
        awaited(words[0])
    elif words and any(fnmatch.fnmatch(words[0], one) for one in FACTS.get("once", ())):
        print(f"{me} {' '.join(words)}: done", flush=True)
    elif words and "/" not in words[0] and "entrypoint" in me and (inner := shutil.which(words[0])):
        # An entrypoint starts the command that follows it.
        os.execv(inner, words)
    else:
        if me == "mlflow" and "--backend-store-uri" in words:
            FACTS["database"] = words[words.index("--backend-store-uri") + 1]
        serve()


if __name__ == "__main__":
    FACTS: dict[str, Any] = json.loads(Path("/stand-in.json").read_text())
    for name in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH):
        signal.signal(name, lambda *_: sys.exit(0))
    main()
