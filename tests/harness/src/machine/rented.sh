#!/bin/sh
# Completes the files of a rented server, which are in the folder $1. scripts/setup runs this.
set -eu
cd "$1"
export DEBIAN_FRONTEND=noninteractive

# Debian's cloud-init and firewalld conflict. RHEL's kin have both.
allow_both() { sed -Ei '/^(Conflicts|Breaks):/ s/(cloud-init|firewalld)/\1-elsewhere/' var/lib/dpkg/status; }
allow_both
export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG"
(cd root && apt-get -qq -o APT::Sandbox::User=root download docker.io)
apt-get -qq install --download-only firewalld
unset APT_CONFIG
chroot . sh -c 'dpkg --force-conflicts --force-breaks --install /var/cache/apt/archives/*.deb' >/dev/null
allow_both

# Each machine enables what its provider would.
chroot . systemctl --quiet disable firewalld NetworkManager
chroot . systemctl --quiet enable systemd-networkd
echo 'datasource_list: [NoCloud]' >etc/cloud/cloud.cfg.d/90-local.cfg
# udev would act on the devices of the real machine, so it does not run. netplan calls this program.
ln -sf true usr/bin/udevadm
