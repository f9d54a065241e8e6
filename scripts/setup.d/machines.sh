# shellcheck shell=bash
# Fetches the files of the machines that labs start, and the programs that run there, into target/machines.

# Prints nothing on another distribution. mmdebstrap then takes its default.
debian_mirror() {
    # shellcheck disable=SC2016  # apt-get expands it
    apt-get indextargets 'Created-By: Packages' 'Origin: Debian' 'Label: Debian' --format '$(REPO_URI)' | sed -n 1p
}

# debian_files NAME SUITE FLAG…: installs a suite of Debian into a folder, with these flags of mmdebstrap.
debian_files() {
    local files=$TARGET/machines/$1 source
    [ ! -e "$files" ] || return 0
    need machines
    say "installing packages of Debian $2 into $files (up to two minutes)"
    mkdir -p "${files%/*}"
    source=$(debian_mirror)
    apt-config dump | grep -E '^Acquire::(https?::|Check-)' >"$files.options" || true
    as_root rm -rf "$files.new"
    as_root mmdebstrap --quiet --mode=root --aptopt="$files.options" --aptopt='APT::Install-Recommends "false"' "${@:3}" \
        "$2" "$files.new" ${source:+"deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $source $2 main"}
    as_root mv "$files.new" "$files"
}

# machine NAME SUITE PACKAGE…: makes the files of the machines that tests start, a Debian with systemd and container runtimes.
# If there is a script tests/harness/src/machine/NAME.sh, it completes them.
machine() {
    local hook files=$TARGET/machines/$1
    hook=$SCRIPTS/../tests/harness/src/machine/$1.sh
    [ -e "$hook" ] || hook=true
    [ "$(cat "$files.packages" 2>/dev/null)" = "${*:2}" ] || as_root rm -rf "$files"
    # shellcheck disable=SC2016  # mmdebstrap expands it
    debian_files "$1" "$2" --variant=apt \
        --include="$(IFS=,; echo "${*:3}")" \
        --include=busybox-static,ca-certificates,containernetworking-plugins,curl,dbus,iproute2,iptables,iputils-ping,kmod \
        --include=mount,nftables,podman,procps,systemd-sysv \
        --customize-hook='rm -f "$1"/etc/systemd/system/multi-user.target.wants/{postgresql,redis-server}.service' \
        --customize-hook='rm -f "$1"/etc/systemd/system/*.wants/ssh.{service,socket}' \
        --customize-hook='rm "$1"/etc/machine-id; : >"$1"/etc/resolv.conf; touch "$1"/etc/.updated "$1"/var/.updated' \
        --customize-hook="$hook"
    echo "${*:2}" >"$files.packages"
}

# "sid" has Docker 28 and Podman 5, as most people install them from Docker's and Podman's own packages.
docker_machine() { machine sid sid aardvark-dns docker-cli docker-compose docker.io netavark openssh-client openssh-server; }

registry_files() { debian_files registry sid --variant=extract --include=docker-registry; }

# conda_program NAME [PACKAGE…]: fetches a program that Debian does not have, by default from the package of its name.
conda_program() {
    local folder=$TARGET/machines/$1 packages=("${@:2}")
    [ ! -e "$folder/bin/$1" ] || return 0
    is_here micromamba || die "micromamba is missing, which fetches $1" "install it from https://mamba.readthedocs.io"
    from_conda "$folder" "${packages[@]:-$1}"
}
