"""An index for a folder of wheels, or a model hub for a folder with one model. It prints each download.

python package_server.py index|hub FOLDER ADDRESS PORT
"""

import hashlib
import re
import sys
from functools import cache, partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

TOKEN = "hf_the_token_in_the_env_file"


class Handler(SimpleHTTPRequestHandler):
    def log_request(self, code="-", size="-") -> None:
        if self.command == "GET" and code == 200 and Path(self.translate_path(self.path)).is_file():
            print(self.path, flush=True)


class Index(Handler):
    def do_GET(self) -> None:
        if not (project := re.fullmatch(r"/simple/([\w-]+)/", self.path)):
            return super().do_GET()
        wheels = Path(self.directory).glob("*.whl")
        names = [
            wheel.name
            for wheel in wheels
            if re.sub(r"[_.]", "-", wheel.name.split("-")[0]).lower() == project[1]
        ]
        self.send_response(200 if names else 404)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write("".join(f'<a href="/{name}">{name}</a>' for name in names).encode())
        return None

    def end_headers(self) -> None:
        self.send_header(
            "Cache-Control", "max-age=365000000, immutable" if ".whl" in self.path else "no-store"
        )
        super().end_headers()


class Hub(Handler):
    def send_head(self):
        if self.headers.get("Authorization") != f"Bearer {TOKEN}":
            return self.send_error(401)
        self.path = "/" + (self.path.partition("/resolve/")[2].partition("/")[2] or "missing")
        return super().send_head()

    def end_headers(self) -> None:
        file = Path(self.translate_path(self.path))
        self.send_header("X-Repo-Commit", "a" * 40)
        self.send_header(
            *(("ETag", hash_file(file)) if file.is_file() else ("X-Error-Code", "EntryNotFound"))
        )
        super().end_headers()


@cache
def hash_file(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


if __name__ == "__main__":
    kind, folder, address, port = sys.argv[1:]
    handler = partial({"index": Index, "hub": Hub}[kind], directory=folder)
    with ThreadingHTTPServer((address, int(port)), handler) as server:
        print("ready", flush=True)
        server.serve_forever()
