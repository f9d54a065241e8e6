#!/bin/sh
# The host's copies of footprints. Each is BASE/PROJECT.json, and has no secrets.
set -e

# read_all BASE PROJECT: prints the project's directory for the case that none is recorded; version 0.3.0 may have made one in
# the user's home. Then it prints the path, a tab and the content of each record. A file that cannot be read has no content,
# which is no valid record.
read_all() {
    former=$HOME/.local/state/overlay-compose/$2
    # Docker as a snap cannot open BASE to this user.
    if [ -d "$former" ] || { [ "$(id -u)" != 0 ] && [ "$(command -v docker)" = /snap/bin/docker ]; }; then
        echo "$former"
    else
        echo "$1/$2"
    fi
    for file in "$1"/*.json; do
        if [ -e "$file" ]; then printf '%s\t%s\n' "$file" "$(tr -d '\n' <"$file")"; fi
    done
}

# store FILE LENGTH: replaces a record with the standard input, which must have LENGTH bytes.
store() {
    umask 022
    mkdir -p "${1%/*}"
    rm -f "$1.part"
    cat >"$1.part"
    [ "$(wc -c <"$1.part")" -eq "$2" ]
    sync "$1.part"
    mv -f "$1.part" "$1"
    sync "${1%/*}"
}

# remove FILE
remove() {
    rm -f "$1" "$1.part"
}

"$@"
