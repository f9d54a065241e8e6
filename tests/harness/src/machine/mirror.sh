#!/usr/bin/env bash
# Makes the repositories of rented servers from Debian's packages of Docker, which are in /srv/mirror/pool. It runs among the
# server's files.
#
#   current   a Debian whose Docker is new enough
#   old       a Debian whose Docker is too old
#   docker    the files of download.docker.com, with a certificate for that name in docker.pem
#   fedora    a Fedora with moby-engine
set -euo pipefail
cd /srv/mirror
architecture=$(dpkg --print-architecture)
version=$(dpkg-deb --field pool/docker.io_*.deb Version | grep -o '^[0-9.]*')
work=$(mktemp -d)
export GNUPGHOME=$work

# empty_package FOLDER NAME VERSION DEPENDENCY
empty_package() {
    mkdir -p "$1" "$work/$2/DEBIAN"
    printf 'Package: %s\nVersion: %s\nDepends: %s\nArchitecture: all\nMaintainer: nobody\nDescription: empty\n' "${@:2}" \
        >"$work/$2/DEBIAN/control"
    dpkg-deb --build "$work/$2" "$1" >/dev/null
}

mkdir current
apt-ftparchive packages pool >current/Packages

empty_package old docker.io 20.10.24+dfsg1-1 containerd
{ awk -v RS= -v ORS='\n\n' '!/^Package: docker/' current/Packages && apt-ftparchive packages old; } >"$work/Packages"
mv "$work/Packages" old

repository=docker/linux/debian
empty_package $repository/pool containerd.io 2.1.0-1 containerd
for plugin in buildx compose; do empty_package $repository/pool docker-$plugin-plugin 1.0.0-1 docker-ce-cli; done
for names in docker.io:docker-ce docker-cli:docker-ce-cli; do
    name=${names#*:}
    dpkg-deb --raw-extract pool/"${names%:*}"_*.deb "$work/$name"
    sed -i -E "s/^Package: .*/Package: $name/; s/^Version: .*/Version: 5:$version-1/; /^(Breaks|Conflicts|Replaces):/d" \
        "$work/$name/DEBIAN/control"
    dpkg-deb -Zzstd -z1 --build "$work/$name" $repository/pool >/dev/null
done
(
    cd $repository
    mkdir -p "dists/bookworm/stable/binary-$architecture"
    apt-ftparchive packages pool >"dists/bookworm/stable/binary-$architecture/Packages"
    gpg --quiet --batch --passphrase '' --quick-generate-key mirror ed25519 sign never
    gpg --armor --output gpg --export
    apt-ftparchive -o APT::FTPArchive::Release::Suite=bookworm -o APT::FTPArchive::Release::Components=stable \
        release dists/bookworm | gpg --clearsign >"$work/InRelease"
    mv "$work/InRelease" dists/bookworm
    gpgconf --kill all
)
openssl req -quiet -x509 -newkey ed25519 -noenc -days 36500 -subj /CN=download.docker.com \
    -addext subjectAltName=DNS:download.docker.com -keyout docker.key -out docker.pem

# As on Fedora, the package starts nothing. "base" stands for the packages that rpm does not know because dpkg has them.
for package in pool/*.deb; do dpkg-deb --extract "$package" "$work/files"; done
rm -r "$work/files/usr/share"
(cd "$work/files" && find usr ! -type d -printf '/%p\n') >"$work/list"
cat >"$work/spec" <<END
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w1.zstdio
Name: moby-engine
Version: $version
Release: 1.fc43
Summary: Docker
License: Apache-2.0
AutoReqProv: no
%description
%package -n base
Summary: The system
Provides: /bin/sh nftables system-release(releasever) = 43
%description -n base
%install
cp -a $work/files/usr %{buildroot}
%post
systemd-sysusers
%files -f $work/list
%files -n base
END
rpmbuild --quiet -bb --define "_topdir $work" --define "_rpmdir $PWD/fedora" "$work/spec"
rpm --install --nosignature fedora/*/base-*.rpm
createrepo_c --quiet fedora
mkdir -p /etc/yum.repos.d
printf '[fedora]\nname=Fedora\nbaseurl=file:///srv/mirror/fedora\ngpgcheck=0\n' >/etc/yum.repos.d/fedora.repo
rm -r "$work"
