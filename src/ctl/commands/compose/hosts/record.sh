#!/bin/sh
# The host's copies of footprints. Each lies beside the directory of its project, as DIRECTORY.json. It has no secrets, so
# each login may read it.
set -e

# read_all ROOT_BASE DIRECTORY: prints the path, a tab and the content of each record: of root's projects, of this user's, and
# of the project in DIRECTORY, unless that is empty. A file that cannot be read has no content, which is no valid record.
read_all() {
    for file in "$1"/overlay-compose/*.json "$HOME"/.local/state/overlay-compose/*.json ${2:+"$2.json"}; do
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
