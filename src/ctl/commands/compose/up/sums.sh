#!/bin/sh
# The start of the scripts that record or compare copies of the user's files.

# sums PATH: prints the SHA-256 of a file, or of each file in a directory, as FileSums reads them.
# SHA256SUM may name another command for that.
# shellcheck disable=SC2086  # that command may have options
sums() (
    if [ -d "$1" ]; then
        cd "$1" && find . -type f -exec ${SHA256SUM:-sha256sum} {} + -o ! -type d -exec printf 'other  %s\n' {} +
    else
        sum=$(${SHA256SUM:-sha256sum} <"$1") && echo "${sum%% *}  ."
    fi
)

# hand_over PATH DIRECTORY: if an account other than root has made DIRECTORY, the new files at PATH become its own. So a container
# finds the same owner, whoever deploys.
hand_over() {
    if [ -e "$1" ] && [ "$(id -u)" = 0 ] && [ "$(stat -L -c %u "$2")" != 0 ]; then chown -hR "$(stat -L -c %u:%g "$2")" "$1"; fi
}
