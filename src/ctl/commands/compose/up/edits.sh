#!/bin/sh
# Compares and edits a host's copy of a writable mount. sums.sh comes before this.
set -e

# compare COPY RECORD MAX_FILES MAX_SIZE: prints the number of files, whether a recorded one is another user's, the record, an empty
# line, and the sums of the recorded files and of those on its input. So it never reads all of a database. A file that cannot be read
# has no sum, and so counts as written to.
compare() {
    find -H "$1" ! -type d 2>&1 | head -n "$3" | wc -l
    copy=$1
    if [ "$(id -u)" != 0 ] && [ -f "$2" ] && [ -n "$(each print_foreign <"$2")" ]; then echo locked; else echo open; fi
    if [ -f "$2" ]; then echo recorded; cat "$2"; else echo unrecorded; fi
    echo
    if [ -d "$1" ]; then
        # shellcheck disable=SC2016  # the inner shell expands it
        { cat; sed -n 's/^[^ ]*  \.\//.\//p' "$2" | tr '\n' '\0'; } | sort -zu | (cd "$1" && xargs -0r sh -c \
            'find "$@" -prune \( -type f -size "-$0" -exec sha256sum {} + -o ! -type d ! -type f -exec printf "other  %s\n" {} + \)' "$4") || true
    elif [ -n "$(find -H "$1" -type f -size "-$4")" ]; then
        sums "$1" || true
    fi
}

# stale LIST: prints the containers that have started before an edit.
stale() {
    [ ! -e "$1" ] || cat "$1"
}

# edit COPY RECORD LIST KEPT: edits a copy by the archive on its input, and adds to the list of stale containers. The directory
# KEPT gets the replaced files under their sums, and has the new ones that the archive lacks.
edit() {
    copy=$1 new=$2.part kept=$4
    umask 022
    chmod -Rf u+w "$new" || true
    rm -rf "$new"
    mkdir -p "$new/kept" "$kept"
    trap 'rm -rf "$new"' EXIT
    tar -x -p --numeric-owner -C "$new" -f -
    # An archive that was cut short lacks its last entry.
    [ -f "$new/record" ]
    hand_over "$new/content" "$(dirname "$2")/.."
    if [ "$(cat "$new/record")" = "$(cat "$2")" ]; then return; fi
    each keep_file <"$new/replaced"
    each stage_file <"$new/files"
    each check_file <"$new/replaced"
    # Only now is it known that those files have the content of their sums.
    find "$new/kept" -type f -exec sh -c 'mv -f "$@" "$0"' "$kept" {} +
    # From here on, the end of the login does not end the script.
    trap '' HUP PIPE
    cat "$new/stale" >>"$3"
    each write_file <"$new/files"
    mv "$new/record" "$2"
}

# each FUNCTION: calls it for each line of sums, with the sum, the file in the copy, and the place of its new content.
each() {
    while IFS= read -r line; do
        "$1" "${line%% *}" "$copy${line#*  .}" "$new/content${line#*  .}"
    done
}

print_foreign() {
    if [ -e "$2" ] && [ ! -O "$2" ]; then echo "$2"; fi
}

# A container may also have put a link in the place of the file, or of a directory above it.
check_file() {
    path=$2 found=absent
    while [ "$path" != "$copy" ] && [ ! -L "$path" ]; do path=${path%/*}; done
    if [ -f "$2" ]; then found=$(sha256sum <"$2"); elif [ -e "$2" ] && [ ! -d "$2" ]; then found=other; fi
    if [ "$path" != "$copy" ] || [ "${found%% *}" != "$1" ]; then
        echo "$2 has been written to since the plan was made, and stays as it is" >&2
        exit 1
    fi
}

keep_file() {
    [ "$1" = absent ] || cp -pf "$2" "$new/kept/$1"
}

stage_file() {
    if [ "$1" = absent ] || [ -e "$3" ]; then return; fi
    mkdir -p "${3%/*}"
    cp -p "$kept/$1" "$3"
}

# A file keeps its inode, which is what a container has mounted.
write_file() {
    if [ "$1" = absent ]; then
        rm -f "$2"
    elif [ -f "$2" ] && [ -w "$2" ]; then
        cat "$3" >"$2"
    elif [ -f "$2" ]; then
        chmod u+w "$2"
        cat "$3" >"$2"
        chmod u-w "$2"
    else
        mkdir -p "${2%/*}"
        if [ -d "$2" ]; then rmdir "$2"; fi
        mv "$3" "$2"
    fi
}

"$@"
