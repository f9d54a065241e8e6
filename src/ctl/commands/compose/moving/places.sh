#!/bin/sh
# Looks at the places of a move, and creates those of the target. No function deletes data.
set -e

# real_paths PLACE...: prints each path without links, and an empty line for each volume.
real_paths() {
    for place; do
        case $place in /*) readlink -f "$place" || printf '%s\n' "$place" ;; *) echo ;; esac
    done
}

# free_space PATH...: prints the device that would have each path, and its free bytes. An empty path stands for Docker's volumes.
free_space() {
    for path; do
        path=${path:-$(docker info -f '{{.DockerRootDir}}')}
        until [ -e "$path" ]; do path=$(dirname "$path"); done
        printf '{"device": %s, "bytes": %s}\n' "$(stat -L -c %d "$path")" "$(($(stat -f -c '%a * %S' "$path")))"
    done
}

# newer_files PATH TIME: prints up to three of the files that were written or put there after TIME, in seconds since the Unix
# epoch. No program can set a file's ctime, whereas `cp -p` and `mv` keep its mtime. A directory that was moved there has only a
# new ctime. One that has a new mtime too has got or lost entries, which speak for themselves.
newer_files() {
    found=$(find "$1" -newerct "@$2" ! -name .overlay-move \
        \( ! -type d ! -type s -o -type d ! -newermt "@$2" ! -path "$1" \) -printf './%P\n')
    printf %s "$found" | sed -n '1,3p'
}

# make_path PATH KIND: makes an empty "file" or "folder", unless the path exists.
make_path() {
    [ ! -e "$1" ] || return 0
    mkdir -p "$(dirname "$1")"
    if [ "$2" = file ]; then : >>"$1"; else mkdir "$1"; fi
}

# make_on_host PATH KIND DIRECTORY: the same for a path that may be in the project's DIRECTORY. Other users must not enter that,
# and a link in it may lead to a former path that is gone.
make_on_host() {
    umask 022
    case $1 in "$3"/*)
        mkdir -p "$3"
        chmod 700 "$3"
        if [ -L "$1" ] && [ ! -e "$1" ]; then rm "$1"; fi ;;
    esac
    make_path "$1" "$2"
}

# read_record FILE: prints the record of the user's files that a directory has got, if there is one.
read_record() {
    [ ! -e "$1" ] || cat "$1"
}

# write_record FILE: replaces such a record with the standard input. An empty input leaves none.
write_record() {
    mkdir -p "${1%/*}"
    cat >"$1.part"
    if [ -s "$1.part" ]; then mv "$1.part" "$1"; else rm -f "$1.part" "$1"; fi
}

"$@"
