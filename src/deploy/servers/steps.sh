#!/bin/sh
# Makes one change of a server, as root. A step that has begun runs to its end, also if the connection is lost, and each step can
# run again. It prints the end of its log if it fails.
#
# usage: steps.sh BYTES STEP ARGUMENT…     the standard input has BYTES bytes: a package, or nothing
# shellcheck disable=SC2317  # an argument names the function that runs
export LC_ALL=C OVERLAY_HOST='' PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin:/opt/bin:/snap/bin"
# needrestart would restart other services.
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1

# On a new server, unattended upgrades hold apt's locks for minutes.
when_unlocked() {
    for _ in $(seq 300); do
        if "$@" >"$work/apt" 2>&1; then return; fi
        grep -qE 'Could not get lock|locked by another process' "$work/apt" || break
        sleep 2
    done
    cat "$work/apt"
    return 1
}

apt_get() { when_unlocked apt-get -qy --no-remove -o Dpkg::Use-Pty=0 -o Dpkg::Options::=--force-confold "$@"; }

# This fails for a package that is half unpacked. If that is ours, install_agent mends it, and otherwise apt names it.
finish_dpkg() { when_unlocked dpkg --force-confold --configure --pending || true; }

# Prints the package's name, architecture and version, and fails if the file is damaged.
inspect() {
    case $1 in
    deb)
        dpkg-deb --fsys-tarfile "$work/input" >/dev/null
        # shellcheck disable=SC2016  # dpkg-deb expands these
        dpkg-deb --show --showformat '${Package} ${Architecture} ${Version}' "$work/input"
        ;;
    rpm)
        rpm --checksig --nosignature "$work/input" >&2
        rpm --query --package --queryformat '%{NAME} %{ARCH} %{VERSION}+%{RELEASE}' "$work/input"
        ;;
    archive)
        tar -xzf "$work/input" -C "$work" --strip-components 1
        version=$("$work/bin/overlayd" --version)
        echo "${version%% *} $(uname -m) ${version#* }"
        ;;
    esac
}

docker_from_apt() {
    apt_get update
    # Newer releases have Docker's command line in a package of its own.
    # shellcheck disable=SC2046  # one word or none
    apt_get install docker.io $(apt-cache pkgnames docker-cli | grep -x docker-cli)
    systemctl enable --now docker
}

from_dnf() { dnf -qy install "$1"; }

docker_from_dnf() {
    dnf -qy install moby-engine
    systemctl enable --now docker
}

# dockers_own_from_apt REPOSITORY CODENAME
dockers_own_from_apt() {
    apt_get update
    if ! grep -qs "^[^#]*$1" /etc/apt/sources.list /etc/apt/sources.list.d/*.list /etc/apt/sources.list.d/*.sources; then
        apt_get install ca-certificates curl
        # A source for a release that Docker does not support would break each later `apt-get update`.
        curl -fsSL --max-time 60 -o /dev/null "$1/dists/$2/InRelease"
        curl -fsSL --max-time 60 -o "$work/key" "$1/gpg"
        install -D -m 644 "$work/key" /etc/apt/keyrings/docker.asc
        echo "deb [signed-by=/etc/apt/keyrings/docker.asc] $1 $2 stable" >/etc/apt/sources.list.d/docker.list
        apt_get update
    fi
    apt_get install docker-ce docker-ce-cli containerd.io
    systemctl enable --now docker
}

# dockers_own_from_dnf REPOSITORY
dockers_own_from_dnf() {
    if ! grep -qs "$1" /etc/yum.repos.d/*.repo; then
        curl -fsSL --max-time 60 -o "$work/repository" "$1/docker-ce.repo"
        install -D -m 644 "$work/repository" /etc/yum.repos.d/docker-ce.repo
    fi
    dnf -qy install docker-ce docker-ce-cli containerd.io
    systemctl enable --now docker
}

install_agent() {
    mv "$work/input" "$work/overlayd.$1"
    # systemd refuses to start a unit that has just failed several times.
    systemctl reset-failed 'overlayd*'
    case $1 in
    deb)
        command -v nft >/dev/null || apt_get update
        # apt does not replace a package whose installation was cut off.
        if dpkg-query --status overlayd 2>/dev/null | grep -qE '^Status:.* (half-|unpacked)'; then
            when_unlocked dpkg --force-confold --install "$work/overlayd.deb"
        else
            apt_get install --reinstall --allow-downgrades "$work/overlayd.deb"
        fi
        ;;
    rpm)
        # An upgrade that was cut off leaves both versions in rpm's database.
        if [ "$(rpm --query overlayd | wc -l)" -gt 1 ]; then
            rpm --upgrade --force --nosignature "$work/overlayd.rpm"
        else
            dnf -qy install "$work/overlayd.rpm"
        fi
        ;;
    archive)
        tar -xzf "$work/overlayd.archive" -C "$work" --strip-components 1
        "$work/install"
        ;;
    esac
    systemctl reset-failed 'overlayd*'
    systemctl --quiet start overlayd || { echo "the agent does not start" && return 1; }
    ! systemctl --quiet is-enabled overlayd-docker.socket || systemctl start overlayd-docker.socket
    overlayctl status
}

# Prints the last lines of an agent that does not run, each once, and how it has exited. systemd's other lines would displace them.
agent_log() {
    ! systemctl --quiet is-active overlayd || return 0
    set -- journalctl --quiet --unit overlayd --since -5min --output cat --lines 200
    "$@" --identifier overlayd --reverse | awk '$2 !~ /^(INFO|DEBUG|TRACE)$/ && !seen[$0]++ && ++lines <= 20' | tac
    "$@" | grep -E '^overlayd.service: (Main process exited|Failed at step)' | tail -n 1
}

restart_standby() { ! systemctl --quiet is-active overlayd-dns || systemctl restart overlayd-dns; }

enable_ntp() { timedatectl set-ntp true; }

start_wireguard_go() { systemctl enable --now "overlayd-wireguard-go@$1"; }

# grant_access USER GROUP
grant_access() {
    for group in docker "$2"; do
        getent group "$group" || groupadd --system "$group"
        usermod --append --groups "$group" "$1"
    done
}

# set_socket_group GROUP SOCKET: the agent keeps running, because this step runs on all managers at once.
set_socket_group() {
    # An agent in a container does not know the host's groups, and would not start again.
    systemctl --quiet is-active overlayd || { echo "the agent is no service of systemd; log in as root" && return 1; }
    chgrp "$1" "$2"
    # A key at the end of the file would belong to the file's last table. The new first line also takes a byte order mark along.
    { echo "socket_group = \"$1\"" && sed '1s/^\xef\xbb\xbf//' /etc/overlay/overlayd.toml; } >"$work/settings"
    cat "$work/settings" >/etc/overlay/overlayd.toml
}

# open_ufw DEVICE RULE…
open_ufw() {
    shift
    # shellcheck disable=SC2086  # a rule has several words
    for rule; do ufw $rule comment Overlay; done
}

# open_firewalld DEVICE RULE…
open_firewalld() {
    zone=$(firewall-cmd --get-zone-of-interface="$1") || zone=$(firewall-cmd --get-default-zone)
    shift
    for rule; do
        set -- "$@" "--add-rich-rule=$rule"
        shift
    done
    firewall-cmd --zone="$zone" "$@"
    firewall-cmd --permanent --zone="$zone" "$@"
}

work=$(mktemp -d -p /var/tmp) || exit
trap 'rm -rf "$work"' EXIT
trap '' HUP INT
cat >"$work/input" || exit
[ "$(wc -c <"$work/input")" = "$1" ] || { echo "the upload is incomplete" >&2 && exit 1; }
shift

if [ "$1" = inspect ] || [ "$1" = agent_log ]; then
    set -e
    "$@"
    exit
fi
exec 9>/run/overlayctl.lock
flock 9
# The shell would ignore `set -e` in a condition. The log keeps a closed connection from ending a package manager halfway.
(
    set -e
    "$@"
) >"$work/log" 2>&1 </dev/null 9>&-
status=$?
[ $status = 0 ] || tail -n 20 "$work/log"
exit $status
