#!/bin/sh
# Starts and ends the containers through which a move reaches the data.
set -e

# run NAME LABEL OPTION…: runs a container until the standard input ends. Its image is empty, and it borrows the host's
# programs. Only SYS_ADMIN lets tar see and set the extended attributes trusted.*.
run() {
    name=$1 label=$2
    shift 2
    for path in /bin /lib /lib64 /usr /etc/ld.so.cache; do
        if [ -e "$path" ]; then set -- "--volume=$path:$path:ro" "$@"; fi
    done
    image=$(head -c 1024 /dev/zero | docker import --message "$name" -)
    trap 'docker rmi "$image" >/dev/null 2>&1 || true' EXIT
    docker run --rm --interactive --name "$name" --label "$label" --network none --log-driver none --init=false \
        --userns host --security-opt label=disable --cap-add SYS_ADMIN --env LC_ALL=C --workdir /data \
        "$@" "$image" sh -c 'cat >/dev/null'
}

# end_all LABEL: Docker refuses to remove a container that is removing itself, so it is enough that none runs.
end_all() {
    ids=$(docker ps -aq -f "label=$1")
    # shellcheck disable=SC2086  # each id is a word
    if [ -n "$ids" ] && ! docker rm --force $ids; then
        running=$(docker ps -q -f "label=$1")
        [ -z "$running" ]
    fi
}

"$@"
