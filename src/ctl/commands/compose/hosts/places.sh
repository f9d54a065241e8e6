#!/bin/sh
# Tells what a host has at the places where a project's data may be, and who uses them. It changes nothing.
set -e

# former_folders PROJECT PROJECT_LABEL FOLDER_LABEL: prints the directories in which plain Compose may have run the project.
# Docker remembers the labels of removed containers for its last 256 events. Otherwise only the name tells, since Compose names
# a project after its directory.
former_folders() {
    labels='index .Actor.Attributes'
    docker events --since 1 --until 0s -f type=container -f "label=$2=$1" -f label=com.docker.compose.oneoff=False \
        --format "{{if not ($labels \"overlay.compose.revision\")}}{{$labels \"$3\"}}{{end}}" </dev/null || true
    for above in "$HOME" /root /root/* /home/* /opt /opt/* /srv /srv/* /var/www; do
        for file in "$above/$1"/compose.y*ml "$above/$1"/docker-compose.y*ml; do
            if [ -f "$file" ]; then echo "$above/$1"; fi
        done
    done
}

# volume_paths VOLUME...: prints the name and the path of each that is a plain directory of Docker's. The others count as full.
volume_paths() {
    docker volume inspect -f '{{if and (eq .Driver "local") (not .Options)}}{{.Name}} {{.Mountpoint}}{{end}}' -- "$@" || true
}

# look TESTS PATH...: prints a word for each path. By TESTS, find skips placeholders. An error of find counts as content.
look() {
    skipped=$1
    shift
    for path; do
        if [ -d "$path" ]; then
            # shellcheck disable=SC2086  # the tests are several words
            file=$(find "$path/" -name lost+found -prune -o ! -type d $skipped -print -quit 2>&1) || file=unknown
            if [ -z "$file" ]; then echo empty; else echo content; fi
        elif [ -f "$path" ] && [ ! -s "$path" ]; then echo empty
        elif [ -e "$path" ]; then echo content
        elif is_missing "$path"; then echo missing
        else echo hidden
        fi
    done
}

# image_files IMAGE PATH: prints the first file that a new volume at PATH would get from the image. The container never starts.
# Empty and hidden files do not count: they are placeholders, or what each home directory has.
image_files() {
    id=$(docker create --pull never --network none --label overlay.compose.files=true --entrypoint none --volume "$2" -- "$1")
    trap 'docker rm --volumes "$id" >/dev/null' EXIT
    docker cp --follow-link "$id:$2" - | tar -tv | awk '$1 ~ /^-/ && $3 > 0 && $0 !~ /\/\.[^\/]*$/ { print; exit }'
}

# is_missing PATH: succeeds if the path is known not to exist.
is_missing() {
    case $(LC_ALL=C stat -L "$1" 2>&1) in *'No such file'* | *'Not a directory'*) ;; *) false ;; esac
}

# follow_links PATH...: prints for each "broken" if it is a link to nothing, and otherwise "whole", and then where it leads.
follow_links() {
    for path; do
        state=whole
        if [ -L "$path" ] && is_missing "$path"; then state=broken; fi
        printf '%s %s\0' "$state" "$(readlink -m "$path" || printf %s "$path")"
    done
}

# containers: prints all that can still run, as JSON. The only error that does not count is that one has gone meanwhile.
# It prints null if Docker hangs on one of them.
containers() {
    ids=$(docker ps -aq --no-trunc -f status=created -f status=running -f status=paused -f status=restarting -f status=exited)
    if [ -z "$ids" ]; then echo '[]'; return; fi
    # shellcheck disable=SC2086  # each id is a word
    if { said=$(timeout -s KILL 15 docker container inspect $ids 2>&1 >&3); } 3>&1; then return
    elif [ $? = 137 ] || [ -z "$said" ]; then echo null; return
    fi
    if printf '%s\n' "$said" | grep -vi 'no such container' >&2; then exit 1; fi
}

"$@"
