#!/usr/bin/env bash
# usage: intruder.sh HOST/PORT...
# Tries to connect to each server once a second, from its first moment on. The log gets "reached SERVER" or "closed SERVER".
set -u
exec >>/app/intruder.log 2>/dev/null
trap exit TERM

try() {
    if timeout 2 bash -c ": <>/dev/tcp/$1"; then echo "reached $1"; else echo "closed $1"; fi
}

while :; do
    for server; do
        try "$server" &
    done
    sleep 1
done
