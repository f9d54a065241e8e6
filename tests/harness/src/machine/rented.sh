#!/bin/sh
# Completes the files of a rented server, which are in the folder $1. scripts/setup runs this.
set -eu
cd "$1"
export DEBIAN_FRONTEND=noninteractive

export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG"
(cd root && apt-get -qq -o APT::Sandbox::User=root download docker.io)
apt-get -qq install --download-only firewalld
unset APT_CONFIG
chroot . sh -c 'dpkg --force-conflicts --force-breaks --install /var/cache/apt/archives/*.deb' >/dev/null
# Debian's cloud-init conflicts with firewalld. RHEL's kin have both.
sed -i '/^Package: cloud-init$/,/^$/ { /^Conflicts:/d }' var/lib/dpkg/status

# Each machine enables what its provider would.
chroot . systemctl --quiet disable firewalld NetworkManager
chroot . systemctl --quiet enable systemd-networkd
printf '%s\n' 'datasource_list: [NoCloud]' 'users: []' 'ssh_genkeytypes: [ed25519]' >etc/cloud/cloud.cfg.d/90-local.cfg
# udev would act on the devices of the real machine, so it does not run. netplan calls this program.
ln -sf true usr/bin/udevadm
