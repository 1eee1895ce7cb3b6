"""A stand-in for the official Python image, and small packages on an index that only the test's network reaches."""

import fcntl
import re
import tempfile
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from tests.support.apps.image import Image
from tests.support.apps.installed import TORCH_PYTHON, PyPI
from tests.support.engine import connect_to_engine
from tests.support.require import require

# The package uv brings the system libraries that its program needs, and that the official image has.
PYTHON = Image(
    official="python:3.12",
    contents=(PyPI(("pip", "uv")),),
    tools=("git", "git-upload-pack"),
    files={"/usr/lib/git-core/git-submodule": "#!/bin/sh\n"},
    layout="""RUN rm -r /opt/packages/bin && mkdir -p /var/tmp /root && chmod 1777 /var/tmp && chmod a+rx /root
CMD ["python3"]
""",
)
# The official image has libstdc++, which comes into a stand-in with any program in C++.
PYTHON_FOR_TORCH = replace(PYTHON, contents=(TORCH_PYTHON, *PYTHON.contents), tools=("apt-get",))
# It serves the folder /index, logs each request there, and holds back wheels while the file `hold` exists.
# As a proxy, it answers for any host itself.
INDEX_SERVER = """
import http.server, os, ssl, time

class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        with open("requests", "a") as log:
            log.write(self.path + "\\n")
        if os.path.exists("password") and not self.headers.get("Authorization"):
            return self.send_error(401)
        # uv first asks for a wheel to read its metadata.
        while os.path.exists("hold") and self.path.endswith(".whl") and open("requests").read().count(self.path) > 1:
            time.sleep(0.05)
        super().do_GET()

    def do_CONNECT(self):
        self.send_response(200)
        self.end_headers()
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain("certificate.pem", "key.pem")
        with tls.wrap_socket(self.connection, server_side=True) as connection:
            Handler(connection, self.client_address, self.server)

    def end_headers(self):
        self.send_header("Cache-Control", "max-age=365000000, immutable" if self.path.endswith(".whl") else "no-cache")
        super().end_headers()

    def send_head(self):
        del self.headers["If-Modified-Since"]
        return super().send_head()

os.chdir("/index")
server = http.server.ThreadingHTTPServer(("", 8000), Handler)
print("ready", flush=True)
server.serve_forever()
"""


def write_wheel(
    folder: Path,
    name: str,
    version: str,
    *,
    requires: Sequence[str] = (),
    files: Mapping[str, str] | None = None,
    command: str = "",
) -> Path:
    """Write a wheel. By default, it has a module of its name with `VERSION`, and `main`, which `command` calls."""
    module = name.replace("-", "_")
    source = f"import sys\nVERSION = {version!r}\ndef main(): print({name!r}, VERSION, sys.prefix)\n"
    info = f"{module}-{version}.dist-info"
    metadata = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
    content = {
        **({f"{module}/__init__.py": source} if files is None else files),
        f"{info}/METADATA": "\n".join([*metadata, *(f"Requires-Dist: {text}" for text in requires)]) + "\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    if command:
        content[f"{info}/entry_points.txt"] = f"[console_scripts]\n{command} = {module}:main\n"
    content[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in [*content, f"{info}/RECORD"])
    folder.mkdir(parents=True, exist_ok=True)
    wheel = folder / f"{module}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for path, text in content.items():
            archive.writestr(path, text)
    return wheel


def publish_wheel(index: Path, name: str, version: str, **details) -> Path:
    """Write a wheel into the folder of an index."""
    return write_wheel(index / re.sub(r"[-_.]+", "-", name).lower(), name, version, **details)


@contextmanager
def tag_official_image(version: str) -> Iterator[None]:
    """Give the stand-in the name `python:VERSION`. Modules run side by side, so each needs a version of its own."""
    require("docker")
    lock_file = Path(tempfile.gettempdir(), f"dms-python-{version}.lock")
    with lock_file.open("a") as lock, closing(connect_to_engine()) as engine:
        # A second run of the tests would remove the name, and the jobs of the first would ask a real registry.
        fcntl.flock(lock, fcntl.LOCK_EX)
        engine.images.get(PYTHON.build()).tag(f"python:{version}")
        try:
            yield
        finally:
            engine.images.remove(f"python:{version}", force=True)
