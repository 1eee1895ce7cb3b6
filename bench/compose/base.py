"""A Debian with the databases and servers that compose files mostly need. All images share it."""

import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

TAG = "dms-bench/debian:2"
PACKAGES = (
    *("python3", "python3-psycopg2", "python3-pymysql", "curl", "wget", "netcat-openbsd", "procps"),
    *("tini", "dumb-init", "postgresql", "redis-server", "mariadb-server", "nginx-light", "memcached"),
)
# Debian listens on the loopback only, and keeps its sites elsewhere than the public images.
SETTINGS = r"""set -e
rm -rf /var/lib/mysql/* /var/lib/postgresql/* /var/cache/apt/archives/*.deb /var/lib/apt/lists/* /usr/share/doc
sed -i '/^bind-address/d' /etc/mysql/mariadb.conf.d/50-server.cnf
rm -f /etc/nginx/sites-enabled/default
echo 'server { listen 80; root /usr/share/nginx/html; }' > /etc/nginx/conf.d/default.conf
ln -sf /dev/stderr /var/log/nginx/error.log
ln -sf /dev/stdout /var/log/nginx/access.log
mkdir -p /docker-entrypoint-initdb.d /etc/postgresql
echo "listen_addresses = '*'" > /etc/postgresql/postgresql.conf
for one in server cli; do ln -sf redis-$one /usr/bin/valkey-$one; done
ln -sf /usr/bin/tini /bin/tini 2> /dev/null || true
"""


def bootstrap(root: Path) -> None:
    """Create the folder `root` with a minimal Debian 12."""
    # What debootstrap mounts below the new root must be gone before the folder is deleted.
    make = ["unshare", "--mount", "debootstrap", "--variant=minbase", "bookworm", str(root)]
    subprocess.run(make, check=True)


def install_packages(root: Path, packages: Sequence[str], settings: str = "") -> None:
    """Install packages into the Debian at `root`, and run the script `settings` there."""
    # No daemon may start on this machine while the packages are set up.
    (root / "usr/sbin/policy-rc.d").write_text("#!/bin/sh\nexit 101\n")
    (root / "usr/sbin/policy-rc.d").chmod(0o755)
    (root / "etc/resolv.conf").write_bytes(Path("/etc/resolv.conf").read_bytes())
    install = f"apt-get install -y --no-install-recommends {' '.join(packages)}"
    script = f"export DEBIAN_FRONTEND=noninteractive\n{install}\n{settings}"
    subprocess.run(["chroot", str(root), "sh", "-ec", script], check=True)


def build(
    tag: str = TAG,
    packages: Sequence[str] = PACKAGES,
    settings: str = SETTINGS,
    make_root: Callable[[Path], None] = bootstrap,
) -> str:
    """Make the image unless it is there; return its tag. This needs root and takes some minutes."""
    known = subprocess.run(["docker", "image", "inspect", tag], capture_output=True, check=False)
    if known.returncode == 0:
        return tag
    with tempfile.TemporaryDirectory(prefix="dms-bench-debian-") as folder:
        root = Path(folder, "root")
        make_root(root)
        install_packages(root, packages, settings)
        packed = subprocess.Popen(["tar", "-C", str(root), "-c", "."], stdout=subprocess.PIPE)
        subprocess.run(["docker", "import", "-", tag], stdin=packed.stdout, check=True)
        if packed.wait():
            raise RuntimeError("tar could not read the new Debian")
    return tag
