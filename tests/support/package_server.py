"""An index for a folder of wheels. It prints each download.

python package_server.py FOLDER ADDRESS PORT
"""

import re
import sys
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Index(SimpleHTTPRequestHandler):
    def log_request(self, code="-", size="-") -> None:
        if self.command == "GET" and code == 200 and Path(self.translate_path(self.path)).is_file():
            print(self.path, flush=True)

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


if __name__ == "__main__":
    folder, address, port = sys.argv[1:]
    handler = partial(Index, directory=folder)
    with ThreadingHTTPServer((address, int(port)), handler) as server:
        print("ready", flush=True)
        server.serve_forever()
