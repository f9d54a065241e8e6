#!/usr/bin/env bash
# Starts as root, and runs PostgreSQL as its own user. In an empty folder, it creates the database first.
set -euo pipefail
if [ "$(id -u)" = 0 ]; then
    install -d -o postgres -m 700 "$PGDATA" /run/postgresql
    exec setpriv --reuid postgres --regid postgres --clear-groups bash "$0"
fi
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    initdb --auth trust --no-sync
    echo "host all all all trust" >>"$PGDATA/pg_hba.conf"
    postgres --single <<<"CREATE TABLE numbers (id text PRIMARY KEY)"
fi
# After a pause, all clients that have waited connect within a few seconds.
exec postgres -c 'listen_addresses=*' -c jit=off -c max_connections=500 -c "cluster_name=$(</built)"
