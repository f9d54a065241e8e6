#!/bin/sh
# Reads and writes what a host keeps of a project's releases. FOLDER is the project's directory there. sums.sh comes before this.
set -e

# show FOLDER: prints a line with the names of the kept files, and then the history.
show() {
    folder=$1
    enter_releases || return 0
    [ -e history.json ] || return 0
    if [ -e files ]; then names=$(ls files); else names=; fi
    printf '%s' "$names" | tr '\n' ' '
    echo
    cat history.json
}

# record FOLDER LENGTH: replaces the history with its input, if all of that arrives.
record() {
    enter "$1"
    umask 077
    cat >releases/history.part
    [ "$(wc -c <releases/history.part)" = "$2" ]
    sync releases/history.part || true
    mv releases/history.part releases/history.json
}

# stock FOLDER COPIES: keeps the files whose names are the lines of its input, and no others. The last line is "end".
stock() {
    enter "$1"
    cat >releases/needed
    [ "$(tail -n 1 releases/needed)" = end ]
    (cd releases/files && printf '%s\n' *) | grep -vxFf releases/needed | while IFS= read -r name; do
        discard "releases/files/$name"
    done
    while read -r name; do
        if [ -e "$2/$name" ]; then duplicate "$2/$name" "releases/files/$name"; fi
    done <releases/needed
    rm releases/needed
}

# unpack FOLDER COPIES NAME: puts a kept copy where containers mount it. Prints "yes" if it is there then.
unpack() {
    enter "$1"
    mkdir -p "$2"
    if [ -e "releases/files/$3" ]; then duplicate "releases/files/$3" "$2/$3"; fi
    if [ -e "$2/$3" ]; then echo yes; fi
}

# send FOLDER NAME: prints a kept copy as an archive.
send() {
    tar -c --numeric-owner --hard-dereference -C "$1/releases/files" -f - -- "$2"
}

# receive FOLDER: unpacks such an archive. Only the sender knows whether it was whole.
receive() {
    enter "$1"
    discard releases/part
    mkdir releases/part
    tar -x -p --numeric-owner -C releases/part -f -
    hand_over releases/part .
}

# accept FOLDER NAME: keeps the copy that was received.
accept() {
    enter "$1"
    mv -f "releases/part/$2" releases/files
    rmdir releases/part
}

# forget FOLDER: removes the releases, and the project's directory if it has nothing else.
forget() {
    folder=$1
    [ -d "$folder/releases" ] || return 0
    discard "$folder/releases"
    rmdir "$folder" 2>/dev/null || true
}

# Returns false if there are no releases. Those that this user cannot see must not pass for none, and end the script.
enter_releases() {
    nearest=$folder/releases
    until [ -e "$nearest" ]; do nearest=$(dirname "$nearest"); done
    cd "$nearest" || exit
    [ "$nearest" = "$folder/releases" ]
}

# Other users of the host cannot enter the directory.
enter() {
    umask 022
    mkdir -p "$1"
    chmod 700 "$1"
    cd "$1"
    mkdir -p releases/files
}

# Also removes directories that nobody may write to.
discard() {
    chmod -Rf u+w "$1" || true
    rm -rf "$1"
}

# Makes a copy that is whole or missing.
duplicate() {
    [ ! -e "$2" ] || return 0
    discard "$2.part"
    cp -a "$1" "$2.part"
    mv "$2.part" "$2"
}

"$@"
