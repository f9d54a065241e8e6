#!/bin/sh
# Prints what a server is and has, as lines of a key and a value. It runs as root, and changes nothing.
# A question without an answer gives the line "failed KEY". A program that is not there gives no line.
#
# usage: survey.sh USER [named]     "named" adds the slow questions, for a server that the user has named
export LC_ALL=C OVERLAY_HOST='' PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin:/opt/bin:/snap/bin"

has() { command -v "$1" >/dev/null; }

# tell KEY COMMAND…
tell() {
    key=$1
    shift
    if answer=$("$@" 2>/dev/null </dev/null); then printf '%s\n' "$answer" | sed "s/^/$key /"; else echo "failed $key"; fi
}

# The version of the distribution's Docker. The lists of a new server are stale, so this reads fresh ones from a folder of its own.
offered_docker() (
    lists=$(mktemp -d) && chmod 755 "$lists" && mkdir "$lists/partial" || exit
    trap 'rm -rf "$lists"' EXIT
    case " $ID ${ID_LIKE:-} " in
    *" debian "* | *" ubuntu "*)
        set -- -o "Dir::State::Lists=$lists" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=
        timeout 300 apt-get "$@" -o APT::Update::Error-Mode=any -qq update >/dev/null || exit
        policy=$(apt-cache "$@" policy docker.io) || exit
        printf '%s\n' "$policy" | sed -n 's/^ *Candidate: //p'
        ;;
    *" fedora "* | *" rhel "*)
        timeout 300 dnf -qy --setopt="cachedir=$lists" repoquery --latest-limit=1 --queryformat '%{version}\n' moby-engine
        ;;
    esac
)

# Prints the package with the further modules of the running kernel. Mirrors drop those of older kernels.
offered_modules() (
    lists=$(mktemp -d) || exit
    trap 'rm -rf "$lists"' EXIT
    timeout 300 dnf -qy --setopt="cachedir=$lists" repoquery "kernel-modules-extra-$(uname -r)"
)

# The provider's boot script, or a step of a run that was interrupted, may still be at work.
if [ -e /run/cloud-init/status.json ] && [ ! -e /run/cloud-init/result.json ]; then
    timeout 300 cloud-init status --wait >/dev/null 2>&1
fi
[ ! -e /run/overlayctl.lock ] || flock --wait 900 /run/overlayctl.lock true || echo "failed lock"

ID=linux
# shellcheck source=/dev/null
[ ! -e /etc/os-release ] || . /etc/os-release
echo "distribution $ID ${ID_LIKE:-}"
echo "codename ${UBUNTU_CODENAME:-${VERSION_CODENAME:-}}"
tell hostname uname -n
tell processor uname -m
tell kernel uname -r
tell groups id -Gn "$1"
tell addresses ip -o address show scope global
tell default_route ip -o -4 route get 203.0.113.254
tell listeners ss -Hlntup
[ ! -e /sys/kernel/btf/vmlinux ] || echo "has btf"
[ ! -d /run/systemd/system ] || echo "has systemd"
! { [ -d /sys/module/wireguard ] || modinfo wireguard; } >/dev/null 2>&1 || echo "has wireguard"
[ ! -e /var/lib/overlay/overlay.redb ] || echo "has state"
for entry in /var/lib/dpkg/updates/[0-9]*; do [ ! -e "$entry" ] || echo "has unfinished_dpkg"; done
for program in nft wireguard-go; do ! has $program || echo "has $program"; done

[ ! -e /etc/overlay/overlayd.toml ] || tell settings cat /etc/overlay/overlayd.toml
if dpkg-query --search /usr/bin/overlayd >/dev/null 2>&1; then
    # shellcheck disable=SC2016  # dpkg-query expands these
    tell package dpkg-query --show --showformat 'deb ${Version} ${db:Status-Status}' overlayd
elif rpm --query --file /usr/bin/overlayd >/dev/null 2>&1; then
    tell package rpm --query --queryformat 'rpm %{VERSION}+%{RELEASE} installed\n' overlayd
elif [ -e /etc/systemd/system/overlayd.service ] && has overlayd; then
    echo "package archive $(overlayd --version | cut -d ' ' -f 2) installed"
fi
if has overlayctl; then
    tell status timeout 30 overlayctl status --format json
    [ -z "${2:-}" ] || tell nodes timeout 30 overlayctl node ls --format json
fi

if [ -n "${2:-}" ]; then
    if has dockerd || has docker; then
        tell docker timeout 30 docker --host unix:///var/run/docker.sock info \
            --format '{{.ServerVersion}} {{.Swarm.LocalNodeState}} {{.DockerRootDir}}'
        tell docker_program command -v docker
    else
        tell offered_docker offered_docker
    fi
    ! has timedatectl || tell clock timeout 30 timedatectl show --property CanNTP --property NTP --property NTPSynchronized
    case " $ID ${ID_LIKE:-} " in
    *" rhel "*) modprobe --dry-run --quiet xt_addrtype || tell offered_modules offered_modules ;;
    esac
fi

if has ufw; then
    tell ufw ufw status
    tell ufw_rules ufw show added
fi
! systemctl --quiet is-active firewalld 2>/dev/null || tell firewalld firewall-cmd --permanent --list-all-zones
echo "has end"
