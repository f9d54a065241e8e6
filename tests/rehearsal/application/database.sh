#!/usr/bin/env bash
# Starts PostgreSQL. The first time, it creates the database.
set -euo pipefail
export PGDATA=/var/lib/postgresql/data
if [ ! -e $PGDATA ]; then
    initdb --auth trust --no-sync
    echo "host all all all trust" >>$PGDATA/pg_hba.conf
    postgres --single <<<"CREATE TABLE numbers (id text PRIMARY KEY)"
fi
# The machines share a disk, whose flushes would count as delays of the network. They also share its cache, which no power cut empties.
exec postgres -c fsync=off -c 'listen_addresses=*' -c unix_socket_directories= -c jit=off
