#!/usr/bin/env bash
# usage: writer.sh APPLICATION DATABASE_SERVICE
# Writes five numbered rows a second. Each has its own look-up and connection, waits for no other row, and is tried once.
# The log gets the line "ID" before a row, and "ID MILLISECONDS ERROR" after it. An acknowledged row has no error.
set -u
export PGCONNECT_TIMEOUT=${PGCONNECT_TIMEOUT:-5} PGSSLMODE=disable PGGSSENCMODE=disable
exec >>/app/writer.log
trap 'wait; exit' TERM

write() {
    local id=$1 name=$2 start=${EPOCHREALTIME/./} error
    echo "$id"
    error=$(timeout $((PGCONNECT_TIMEOUT + 15)) psql --quiet --host "$name" --command "INSERT INTO numbers VALUES ('$id')" 2>&1) ||
        error+=" (exit code $?)"
    echo "$id $(((${EPOCHREALTIME/./} - start) / 1000)) ${error//$'\n'/ }"
}

# The container's name, and that of the service with its virtual address.
names=(db "$2")
# A container that starts again repeats no id.
writer=$1:$HOSTNAME-$EPOCHSECONDS
for ((number = 1; ; number++)); do
    write "$writer/$number" "${names[number % 2]}" &
    sleep 0.2
done
