# shellcheck shell=bash
# Installs the programs that scripts/programs lists. It never starts or enables a service, and removes no package.

is_here() { if [[ $1 = /* ]]; then compgen -G "$1"; else command -v "$1"; fi >/dev/null; }

can_be_root() { [ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null || { [ -t 2 ] && is_here sudo && sudo -v; }; }

as_root() {
    can_be_root || die "only root can run: $*" "run this as root, or as a user who may use sudo"
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# listed SECTION…: prints a line "PACKAGE PROGRAM" for each program in these sections of scripts/programs.
listed() {
    local section package programs program
    while read -r package programs; do
        if [[ $package = \[* ]]; then
            section=${package//[][]/}
        elif [[ $package != \#* && " $* " = *" ${section:-} "* ]]; then
            read -ra programs <<<"$programs"
            for program in "${programs[@]}"; do echo "$package $program"; done
        fi
    done <"$SCRIPTS/programs"
}

missing() { listed "$@" | while read -r package program; do is_here "$program" || echo "$package $program"; done; }

# column NUMBER: prints the different words of a column in one line.
column() { cut -d' ' -f"$1" | sort -u | paste -sd' '; }

# need SECTION…: installs the packages whose programs are missing.
need() {
    local wanted packages
    wanted=$(missing "$@")
    [ -n "$wanted" ] || return 0
    read -ra packages < <(column 1 <<<"$wanted")
    is_here apt-get || die "these are missing: $(column 2 <<<"$wanted")" \
        "install them with your package manager; on Debian, the packages are: ${packages[*]}"
    say "installing these packages, without starting or enabling a service: ${packages[*]}"
    can_be_root || die "only root can install packages" "run as root: $SCRIPTS/setup packages $*"
    # One broken source need not matter. If it does, the next command says so.
    as_root apt-get update -qq >&2 || true
    install_without_services "${packages[@]}" >&2 ||
        die "apt cannot install ${packages[*]}" "see its error above, or install these yourself: $(column 2 <<<"$wanted")"
    wanted=$(missing "$@")
    [ -z "$wanted" ] || die "the packages have not brought: $(column 2 <<<"$wanted")" "install them yourself, and try again"
}

# The packages' scripts find the programs in no-services first. Unlike a policy-rc.d, these leave nothing behind after a crash.
install_without_services() {
    as_root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 SYSTEMD_OFFLINE=1 \
        apt-get install --yes --no-install-recommends --no-remove \
        -o DPkg::Path="$SCRIPTS/setup.d/no-services:/usr/sbin:/usr/bin:/sbin:/bin" "$@"
}

# from_conda DIRECTORY ARGUMENT…: makes an environment with packages of conda-forge.
from_conda() {
    say "fetching from conda-forge into $1: ${*:2}"
    micromamba create --yes --quiet --prefix "$1" --override-channels --channel conda-forge "${@:2}" >&2
}
