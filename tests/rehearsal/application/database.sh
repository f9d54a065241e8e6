#!/usr/bin/env bash
# Starts PostgreSQL. The first time, it creates the database.
set -euo pipefail
export PGDATA=/var/lib/postgresql/data
if [ ! -e $PGDATA ]; then
    initdb --auth trust --no-sync
    echo "host all all all trust" >>$PGDATA/pg_hba.conf
    postgres --single <<<"CREATE TABLE numbers (id text PRIMARY KEY)"
fi
exec postgres -c 'listen_addresses=*' -c unix_socket_directories= -c jit=off
