"""An image with nginx and a small service that tells its version, for tests and benches of updates."""

from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.require import require
from workers.images.base import import_layer_as_image
from workers.images.base_files import build_host_tools_layer, list_shared_libraries

if TYPE_CHECKING:
    from docker import DockerClient

IMAGE = "dms-test/versions:1"
# Arguments: its version, and the seconds until it listens. /slow answers after 3 s, and /ill makes /health fail until
# /well. It keeps one connection to the host in DB for life, and uses it for every answer.
SERVICE = """#!/bin/python3
import http.server, os, socket, sys, threading, time
version, lock, well = sys.argv[1].encode(), threading.Lock(), True
if os.environ.get("DB"):
    import http.client
    db = http.client.HTTPConnection(os.environ["DB"], 8080, timeout=20)
    while db.sock is None:
        try:
            db.connect()
        except OSError:
            time.sleep(0.1)
    db.auto_open = 0
time.sleep(float(sys.argv[2]))

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1
    def do_GET(self):
        global well
        well = {"/ill": False, "/well": True}.get(self.path, well)
        time.sleep(3 if self.path == "/slow" else 0.02)
        if os.environ.get("DB"):
            with lock:
                db.request("GET", "/")
                db.getresponse().read()
        body = version + b" " + socket.gethostname().encode()
        self.send_response(200 if well or self.path != "/health" else 503)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *_):
        pass

def datagrams():
    link = socket.socket(type=socket.SOCK_DGRAM)
    link.bind(("", 5353))
    while True:
        link.sendto(version, link.recvfrom(99)[1])

threading.Thread(target=datagrams, daemon=True).start()
http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""
# It resolves `web` once, when it starts.
NGINX = """
daemon off; master_process off; user root root; pid /tmp/pid; error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path /tmp/a; proxy_temp_path /tmp/b; fastcgi_temp_path /tmp/c;
    uwsgi_temp_path /tmp/d; scgi_temp_path /tmp/e;
    server { listen 8080; location / { proxy_pass http://web:8080; } }
}
"""
PROXY = ("nginx", "-e", "stderr", "-c", "/etc/nginx.conf")


def ensure_image(client: DockerClient) -> str:
    """Make sure that the engine has the image; return its name."""
    nginx, layer = Path(require("nginx")).resolve(), build_host_tools_layer()
    assert layer is not None
    layer.copy(nginx, "bin/nginx")
    for library in list_shared_libraries([nginx]):
        layer.copy(library)
    layer.add("bin/service", SERVICE.encode(), 0o755)
    layer.add("etc/nginx.conf", NGINX.encode())
    layer.add("etc/group", b"root:x:0:\n")
    import_layer_as_image(client.api, IMAGE, layer, timeout_s=300, changes=["EXPOSE 8080", "EXPOSE 9999"])
    return IMAGE
