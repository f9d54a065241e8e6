#!/bin/sh
# Asks a host's Docker about containers and images. A question that gets no answer fails.
set -e

# containers LABEL IS_ONE_OFF: a container may go between the two commands of an attempt.
containers() {
    try_containers "$@" 2>/dev/null || try_containers "$@"
    printf %s "$json"
}

try_containers() {
    ids=$(docker ps -aq --no-trunc -f "label=$1" -f "label=com.docker.compose.oneoff=$2") || return
    # shellcheck disable=SC2086  # each id is a word
    if [ -z "$ids" ]; then json='[]'; else json=$(docker container inspect $ids); fi
}

# container ID: also prints the host's time.
container() {
    docker container inspect -f '{{json .}}' "$1"
    date +%s
}

# image NAME: prints null if Docker says that it has none.
image() {
    if said=$(docker image inspect -f '{{json .}}' -- "$1" 2>&1 >&3); then return; fi 3>&1
    case $said in
    *[Nn]'o such image'*) echo null ;;
    *) fail "$said" ;;
    esac
}

# log ID LINES
log() {
    said=$(docker logs --timestamps --tail "$2" "$1" 2>&1) || fail "$said"
    printf '%s\n' "$said"
}

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

"$@"
