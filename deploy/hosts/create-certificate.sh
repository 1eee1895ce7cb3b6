#!/bin/sh
# Creates the key and the certificate that etcd and Patroni share on all three hosts. They trust no other certificate.
# A second pair is for PostgreSQL. Its certificate is public, and the site's machines pin it.
# Usage: sh create-certificate.sh FOLDER ADDRESS ADDRESS ADDRESS
set -eu
if [ $# -ne 4 ]; then
    echo "usage: sh $0 FOLDER ADDRESS ADDRESS ADDRESS" >&2
    exit 2
fi
if [ -e "$1/dms.key" ]; then
    echo "$1/dms.key exists already. The other hosts would refuse a new key: remove it only to replace it on all." >&2
    exit 1
fi
install -d -m 755 "$1"
umask 077
# Nothing renews the certificate, and its expiry would stop the database, so it is valid for a hundred years.
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=dms-hosts \
    -addext "subjectAltName=IP:127.0.0.1,IP:$2,IP:$3,IP:$4" -addext extendedKeyUsage=serverAuth,clientAuth \
    -keyout "$1/dms.key" -out "$1/dms.crt"
# An existing pair stays, because the nodes would refuse a new one.
[ -e "$1/postgresql.key" ] ||
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=dms-postgresql \
        -keyout "$1/postgresql.key" -out "$1/postgresql.crt"
chmod 644 "$1/postgresql.crt"
