"""The servers of rows, objects and pages."""

from tests.support.apps.image import Image, make_user_line
from tests.support.apps.installed import Conda

# Like the makers' script, it begins as root, and sets a new database up with a server that has no TCP port.
START_POSTGRESQL = """#!/bin/bash
set -e
if [ $UID = 0 ]; then
    mkdir -p "$PGDATA" && chmod 700 "$PGDATA" && chown -R postgres "$PGDATA"
    exec setpriv --reuid postgres --regid postgres --clear-groups "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    initdb --no-sync --encoding UTF8 --auth-local trust --auth-host trust --pwfile <(echo "${POSTGRES_PASSWORD:?}")
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    pg_ctl start --options "-h ''"
    pg_ctl stop
fi
exec "$@" -h '*'
"""
POSTGRESQL = Image(
    official="postgres:17",
    contents=(Conda(("postgresql=17.10",)),),
    tools=("setpriv",),
    files={"/usr/local/bin/docker-entrypoint.sh": START_POSTGRESQL},
    layout=f"""{make_user_line("postgres", 999, 999)}
ENV PGDATA=/var/lib/postgresql/data
VOLUME /var/lib/postgresql/data
STOPSIGNAL SIGINT
EXPOSE 5432
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["postgres"]
""",
)

# MinIO's makers offer no public image. Silo is a fork with the same commands, variables and files.
MINIO = Image(
    official="pgsty/silo:RELEASE.2026-09-03T13-18-01Z",
    contents=(Conda(("minio-server=2025.01.20.14.49.07",)),),
    layout='ENV MINIO_UPDATE=off\nVOLUME /data\nEXPOSE 9000\nENTRYPOINT ["minio"]\n',
)

NGINX_SETTINGS = """user nginx;
pid /tmp/nginx.pid;
events {}
http { access_log off; server { listen 80; root /usr/share/nginx/html; } }
"""
NGINX = Image(
    official="nginx:1.30",
    contents=(Conda(("nginx=1.30.0",)),),
    files={"/opt/conda/etc/nginx/nginx.conf": NGINX_SETTINGS, "/usr/share/nginx/html/index.html": "Welcome"},
    layout=f"""{make_user_line("nginx", 101, 101)}
STOPSIGNAL SIGQUIT
EXPOSE 80
CMD ["nginx", "-g", "daemon off;"]
""",
)
