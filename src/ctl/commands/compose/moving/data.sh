#!/bin/sh
# Measures, empties, copies and compares data, in a helper container. Each function takes the names of mounts in the current
# directory. A mount is a directory or a single file.
set -e

PROBE=.overlay-move

# Prints a line of JSON for each mount. A new file system has lost+found, and a run that was killed may have left its probe.
measure() {
    if ! tar --version 2>&1 | grep -q GNU || ! find . --version 2>&1 | grep -q GNU || ! command -v sha256sum >/dev/null; then
        echo 'it needs GNU tar, GNU find and sha256sum' >&2
        exit 1
    fi
    for mount; do
        kind=other content='' is_empty=true
        if [ -d "$mount" ]; then
            kind=folder
            content=$(find "$mount" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name "$PROBE" -printf 1 -quit)
        elif [ -f "$mount" ]; then
            kind='file'
            content=$(find "$mount" -size +0 -printf 1)
        fi
        [ -z "$content" ] || is_empty=false
        # The service still runs. If it deletes a file meanwhile, du fails, but prints the sum.
        bytes=$(du -s -B1 "$mount" | cut -f1)
        [ -n "$bytes" ]
        printf '{"kind": "%s", "bytes": %s, "is_empty": %s}\n' "$kind" "$bytes" "$is_empty"
    done
}

put_probe() {
    for mount; do
        if [ -d "$mount" ]; then : >"$mount/$PROBE"; fi
    done
}

# Prints the mounts that have the probe. It lists them, because a client of NFS remembers that a name was missing.
find_probe() {
    find "$@" -mindepth 1 -maxdepth 1 -name "$PROBE" -printf '%H\n'
}

remove_probe() {
    for mount; do
        if [ -d "$mount" ]; then rm -f "$mount/$PROBE"; fi
    done
}

empty() {
    for mount; do
        if [ -d "$mount" ]; then
            find "$mount" -xdev -mindepth 1 ! -path "$mount/lost+found" -delete
        else
            : >"$mount"
        fi
    done
}

# Prints an archive for each mount, because no hard link can lead from one to another. Sockets are left out.
send() {
    for mount; do
        tar --create --file - --format=posix --numeric-owner --sparse --xattrs --xattrs-include='*' \
            --warning=no-file-ignored "$mount"
    done
}

# Unpacks those archives, and prints the first warnings. A mounted file can only be overwritten. SELinux labels belong to their
# host.
receive() {
    if said=$(tar --extract --file - --ignore-zeros --overwrite --numeric-owner --same-owner --same-permissions \
        --xattrs --xattrs-include='*' --xattrs-exclude=security.selinux --delay-directory-restore --warning=no-timestamp 2>&1)
    then
        printf '%s\n' "$said" | head -n 3
    else
        fail "$said"
    fi
}

flush() {
    sync --file-system "$@"
}

# Prints a digest for each mount, of the names, types, modes, owners, times, links and contents. A pipeline hides the failure
# of its first commands, so whatever they say counts as one.
digest() {
    for mount; do
        said=$({ {
            sorted "$mount" ! -type s -printf '%p %y %m %U %G %Ts %l\0'
            sorted "$mount" -type f -print0 | loudly xargs -0 -r sha256sum
        } | sha256sum >&3; } 2>&1)
        [ -z "$said" ] || fail "$said"
    done 3>&1
}

# sorted MOUNT EXPRESSION…: the container has no /tmp, so a long list is sorted beside the mounts.
sorted() {
    top=$1
    shift
    loudly find "$top" -path "$top/lost+found" -prune -o "$@" | loudly sort -z -S 64M -T .
}

loudly() {
    "$@" || echo "$1 has exited with code $?" >&2
}

fail() {
    printf '%s\n' "$1" | head -n 3 >&2
    exit 1
}

"$@"
