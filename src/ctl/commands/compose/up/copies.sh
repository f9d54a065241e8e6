#!/bin/sh
# Fills and tidies the project's directory on a host. It follows sums.sh. No function overwrites or deletes data.
set -e

# exists PATH: prints a word if it does.
exists() {
    if [ -e "$1" ]; then echo present; fi
}

# show FILE: prints it, if there is such a file.
show() {
    [ ! -f "$1" ] || cat "$1"
}

# begin DIRECTORY TARGET: makes the project's directory, which other users cannot enter, and the parent of the target in it.
# It ends the script if the target exists. A link to nothing holds no data, and the plan has decided to go on without that.
begin() {
    umask 022
    mkdir -p "$1"
    chmod 700 "$1"
    mkdir -p "${2%/*}"
    if [ -L "$2" ]; then
        case $(LC_ALL=C stat -L "$2" 2>&1) in *'No such file'*) rm "$2" ;; *) exit 0 ;; esac
    fi
    if [ -e "$2" ]; then exit 0; fi
}

# unpack DIRECTORY TARGET RECORD: unpacks the standard input, and records its files unless RECORD is empty. An archive that was
# cut short lacks its last entry. Beside data, any fixed name for the unfinished copy may be taken.
unpack() {
    begin "$1" "$2"
    part=$(mktemp -d "${2%/*}/.part.XXXXXX")
    trap 'discard "$part"' EXIT
    trap 'exit 1' HUP PIPE TERM
    tar -x -p --numeric-owner -C "$part" -f -
    rm "$part/end"
    hand_over "$part/content" "$1"
    if [ -n "$3" ]; then
        mkdir -p "${3%/*}"
        sums "$part/content" >"$3" || rm "$3"
    fi
    mv "$part/content" "$2"
}

# make_empty DIRECTORY TARGET RECORD: makes an empty directory, and records that unless RECORD is empty.
make_empty() {
    begin "$1" "$2"
    if [ -n "$3" ]; then
        mkdir -p "${3%/*}"
        : >"$3"
    fi
    mkdir "$2"
    hand_over "$2" "$1"
}

# adopt DIRECTORY TARGET EXISTING: makes the target a link to data that the host has already.
adopt() {
    begin "$1" "$2"
    ln -s "$3" "$2"
}

# keep DIRECTORY TARGET LENGTH: writes the standard input, which must have LENGTH bytes, to a file that only this user can read.
keep() {
    begin "$1" "$2"
    umask 077
    cat >"$2.part"
    [ "$(wc -c <"$2.part")" -eq "$3" ]
    mv "$2.part" "$2"
}

# label IS_EDITED PATH…: lets containers use these under SELinux, as Docker's option z does, which secrets cannot have. A link
# leads to the user's own directory. chcon labels the top last, so a labelled one spares the walk through a database.
label() {
    is_edited=$1
    shift
    for path; do
        if [ -L "$path" ] || [ ! -e "$path" ]; then continue; fi
        case $is_edited$(stat -c %C "$path" 2>/dev/null) in
        false*:container_file_t:*) ;;
        *) chcon -hR system_u:object_r:container_file_t:s0 "$path" ;;
        esac
    done
}

# tidy DIRECTORY COPIES REVISIONS USED: removes the copies and revisions whose names are not among the words of USED.
tidy() {
    [ -e "$1" ] || return 0
    cd "$1"
    for path in "$2"/* "$2"/.part.* "$3"/*; do
        case " $4 " in *" ${path##*/} "*) ;; *) discard "$path" ;; esac
    done
}

# remove_copies DIRECTORY COPIES REVISIONS: removes all of them, and the directory if it has nothing else. Otherwise it prints
# a word.
remove_copies() {
    [ -d "$1" ] || return 0
    [ -x "$1" ] || { echo "cannot enter $1" >&2; exit 1; }
    # A container of root may have made a mount point in the copies of another user.
    discard "$1/${2:?}" || true
    discard "$1/${3:?}" || true
    rmdir "$1" 2>/dev/null || echo kept
}

# discard PATH: also removes directories that nobody may write to.
discard() {
    chmod -Rf u+w "$1" || true
    rm -rf "$1"
}

"$@"
