"""The images of deploy/compose.yaml, built without a registry: its Dockerfile, and stand-ins for the public images."""

import io
import platform
import re
import ssl
import subprocess
import sysconfig
import tarfile
from contextlib import closing
from pathlib import Path

import docker

from bench.compose import images
from tests.support.builds import build_debian_image, copy_debian_root_with_python
from tests.support.require import ROOT, require

# No more than the public image of Python has, so that the Dockerfile must install whatever else the product calls.
# Debian's standard library brings the system libraries that any Python needs.
PYTHON = ("ca-certificates", "libpython3-stdlib")
LINK = f"ln -sf python{sysconfig.get_python_version()} /usr/local/bin/python3"
CLEAN = "rm -rf /var/cache/apt/archives/*.deb /var/lib/apt/lists/*"
DATABASES = ("postgresql", "redis-server")
CLEAN_DATABASES = f"{CLEAN} /var/lib/postgresql/*"
TRUSTING = """FROM {debian}
COPY machine.crt /etc/ssl/machine.crt
ENV PIP_CERT=/etc/ssl/machine.crt NODE_EXTRA_CA_CERTS=/etc/ssl/machine.crt
"""
BASE, SITE = "dms-test/python:1", "dms-test/dmsweb:1"


def build() -> dict[str, str]:
    """Build what has changed; return the variables that name the images to Compose."""
    for name in ("root", "docker", "debootstrap"):
        require(name)
    found = {"DMS_IMAGE": SITE}
    text = (ROOT / "deploy" / "compose.yaml").read_text()
    with closing(docker.from_env(timeout=600)) as client:
        for variable, public in re.findall(r"\$\{(POSTGRES_IMAGE|REDIS_IMAGE):-([^}]+)\}", text):
            found[variable] = f"dms-test/{public}"
            debian = build_debian_image("dms-test/databases:1", DATABASES, CLEAN_DATABASES)
            images.build(client, debian, public, set(), tag=found[variable])
        client.images.build(fileobj=_trusting(), custom_context=True, tag=BASE, rm=True)
    command = [
        "docker",
        "build",
        "--network",
        "host",
        "--build-arg",
        f"BASE={BASE}",
        "--tag",
        SITE,
        str(ROOT),
    ]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return found


def _trusting() -> io.BytesIO:
    """Return the context of a Debian with Python whose pip and npm trust the certificates that this machine trusts."""
    tag = f"dms-test/debian-python:{platform.python_version()}"
    debian = build_debian_image(tag, PYTHON, f"{LINK}\n{CLEAN}", copy_debian_root_with_python)
    files = {
        "Dockerfile": TRUSTING.format(debian=debian).encode(),
        "machine.crt": Path(ssl.get_default_verify_paths().cafile).read_bytes(),
    }
    context = io.BytesIO()
    with tarfile.open(fileobj=context, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    context.seek(0)
    return context
