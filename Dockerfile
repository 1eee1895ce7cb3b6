# The image of deploy/compose.yaml; docs/site/server.md is its manual.
# BASE is a Debian with Python 3.15 and its module venv; for libp2p also its headers.
ARG BASE=python:3.15-slim-bookworm

# The locked packages.
FROM ${BASE} AS packages
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PATH=/opt/dmsweb/bin:$PATH
RUN python3 -m venv /opt/dmsweb
WORKDIR /source
COPY requirements.txt ./
RUN pip install --require-hashes --no-deps -r requirements.txt

# LIBP2P=on adds those of the libp2p network, some of which are compiled.
FROM packages AS network
ARG LIBP2P=off
RUN if [ "$LIBP2P" = on ]; then \
        apt-get update \
     && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends gcc make libc6-dev libgmp-dev; \
    fi
COPY . .
RUN if [ "$LIBP2P" = on ]; then python3 -m dmsweb.launch.p2p_packages; fi

# The product with its collected static files, apart from the packages: a change of the code repeats only this.
FROM packages AS product
COPY requirements/build.txt requirements/node.txt requirements/
RUN pip install --require-hashes --no-deps -r requirements/build.txt -r requirements/node.txt
COPY . .
RUN pip install --no-deps --no-build-isolation --root /product .

FROM ${BASE}
# busybox becomes the image dms.local/base:1, curl checks health, git reads repositories, pg_dump and restic make backups.
# The firewall and the routers of private networks are made of nft, ip, wg, wireguard-go and dnsmasq.
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        busybox-static ca-certificates curl git libgmp10 postgresql-client openssh-client restic \
        dnsmasq-base iproute2 nftables wireguard-go wireguard-tools \
 && rm -rf /var/lib/apt/lists/*
COPY --from=network /opt/dmsweb /opt/dmsweb
COPY --from=product /product /
WORKDIR /app
COPY manage.py ./
COPY examples examples
# Without MALLOC_ARENA_MAX, glibc gives each thread an arena, which costs the worker tens of MB.
ENV PATH=/opt/dmsweb/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    MALLOC_ARENA_MAX=2 \
    DMS_HOME=/var/lib/dmsweb \
    DMS_IN_CONTAINER=1 \
    DMS_LOG_FORMAT=json
CMD ["dms", "--help"]
