#!/bin/sh
# Completes the files of a rented server, which are in the folder $1. scripts/setup runs this.
set -eu
here=$(dirname "$(readlink -f "$0")")
cd "$1"
export DEBIAN_FRONTEND=noninteractive

download() { APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" apt-get -qq install --download-only "$@" >/dev/null; }

download firewalld
chroot . sh -c 'dpkg --force-conflicts --force-breaks --install /var/cache/apt/archives/*.deb; apt-get clean' >/dev/null
# Debian's cloud-init conflicts with firewalld. RHEL's kin have both.
sed -i '/^Package: cloud-init$/,/^$/ { /^Conflicts:/d }' var/lib/dpkg/status

# The server has no container runtime, and its mirror has Docker.
chroot . apt-get -qq purge --autoremove podman >/dev/null
download docker.io docker-cli
mkdir -p srv/mirror/pool
mv var/cache/apt/archives/*.deb srv/mirror/pool
chroot . bash -c "$(cat "$here/mirror.sh")"
echo 'deb [trusted=yes] file:/srv/mirror current/' >etc/apt/sources.list

# Each machine enables what its provider would.
chroot . systemctl --quiet disable firewalld NetworkManager
chroot . systemctl --quiet enable systemd-networkd
printf '%s\n' 'datasource_list: [NoCloud]' 'users: []' 'ssh_genkeytypes: [ed25519]' >etc/cloud/cloud.cfg.d/90-local.cfg
# udev would act on the devices of the real machine, so it does not run. netplan calls this program.
ln -sf true usr/bin/udevadm
