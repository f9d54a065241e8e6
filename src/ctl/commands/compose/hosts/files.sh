#!/bin/sh
# Runs a command on files that root or another account may own. Whoever may use Docker can mount any path, so this gives a
# login no power that it lacks, and no file has to be readable for others.
set -e

BASE=/var/lib/overlay-compose
IMAGE=overlay-files:empty

# use PATH COMMAND...: runs the command as this user if that is enough for PATH, a project's directory or its record.
use() {
    path=$1
    shift
    if [ "$(id -u)" = 0 ] || is_within_reach "$path"; then exec "$@"; fi
    as_root "$@"
}

# create PATH COMMAND...: the same for a command that may create or replace PATH. A new directory belongs to its first user,
# and BASE keeps out whoever is not in Docker's group, or no longer.
create() {
    parent=${1%/*}
    if [ "$(id -u)" != 0 ] && [ ! -w "$parent" ] && [ "$parent" = "$BASE" ] &&
        group=$(stat -L -c %g /run/docker.sock 2>/dev/null) && id -G | grep -qw "$group"; then
        (as_root install -d -m 770 -g "$group" "$BASE") </dev/null
    fi
    if [ -w "$parent" ]; then use "$@"; fi
    shift
    as_root "$@"
}

# as_root COMMAND...: the container's image is empty, and it borrows the host's programs.
as_root() {
    # A snap would mount its own root directory, so the login's rights must do there.
    if [ "$(id -u)" = 0 ] || [ "$(command -v docker)" = /snap/bin/docker ]; then exec "$@"; fi
    docker image inspect "$IMAGE" >/dev/null 2>&1 || head -c 1024 /dev/zero | docker import - "$IMAGE" >/dev/null
    set -- "$IMAGE" chroot /host "$@"
    for path in /bin /lib /lib64 /usr /etc/ld.so.cache; do
        if [ -e "$path" ]; then set -- "--volume=$path:$path:ro" "$@"; fi
    done
    exec docker run --rm --interactive --pull never --label overlay.compose.files=true --network none --log-driver none \
        --init=false --userns host --security-opt label=disable --env HOME --volume /:/host "$@"
}

# is_within_reach PATH: succeeds if PATH is known to be missing, is a readable file, or is a directory in which no other
# account has deployed. Data belongs to the containers, and says nothing about that.
is_within_reach() (
    if [ -d "$1" ]; then
        cd "$1" 2>/dev/null || return
        set -- .
        if [ -d releases ]; then set -- . releases; fi
        [ -z "$(find "$@" -ignore_readdir_race -maxdepth 2 -name 'data*' -prune -user "$(id -u)" -o ! -user "$(id -u)" -print -quit 2>&1)" ]
    else
        [ -r "$1" ] || LC_ALL=C stat "$1" 2>&1 | grep -q 'No such file'
    fi
)

"$@"
