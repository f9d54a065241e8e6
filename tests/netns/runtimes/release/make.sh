#!/usr/bin/env bash
# Stands in for `make --no-print-directory package ARCH=NAME`, whose optimized builds take an hour. It leaves small files where that
# leaves its own. If DEB names a real package, this machine's architecture gets that package and its overlayctl.
set -euo pipefail
# shellcheck source=scripts/setup.d/architectures.sh
. scripts/setup.d/architectures.sh
architecture=${3#ARCH=}
folder=$CARGO_TARGET_DIR/package-$architecture
[ "$architecture" != "$(architecture "")" ] || folder=$CARGO_TARGET_DIR/package
programs=$CARGO_TARGET_DIR/$(rust_target "$architecture")/dist
files=$programs/files name=$folder/overlayd_1.2.3

mkdir -p "$folder" "$programs/doc" "$files"/{DEBIAN,usr/bin,usr/share/doc}
echo "$architecture" | tee "$files/usr/bin/overlayd" "$name.rpm" "$name.tar.gz" >"$programs/overlayctl"
printf 'Package: overlayd\nVersion: 1.2.3\nArchitecture: %s\nMaintainer: test\nDescription: test\n' "$architecture" >"$files/DEBIAN/control"
dpkg-deb --build "$files" "$name.deb"
packaging/image "$name.deb" "${name}_image.tar"

if [ -n "${DEB:-}" ] && [ "${folder##*/}" = package ]; then
    cp "$DEB" "$name.deb"
    dpkg-deb --fsys-tarfile "$DEB" | tar --extract --to-stdout ./usr/bin/overlayctl >"$programs/overlayctl"
fi
echo "$OVERLAY_RELEASE_URL" >>"$programs/overlayctl"
