#!/usr/bin/env bash
# Makes the files of the application's image from Debian's packages, so that the rehearsal needs no registry.
set -euo pipefail
folder=${CARGO_TARGET_DIR:-target}/rehearsal
[ "$0" -nt "$folder/image.tar" ] || exit 0
mkdir -p "$folder"
[ "$(id -u)" = 0 ] || exec sudo --preserve-env "$0"

echo "rehearsal: installing nginx and PostgreSQL into $folder/image.tar (once; about a minute)" >&2
# shellcheck disable=SC2016  # apt-get expands it
source=$(apt-get indextargets 'Created-By: Packages' 'Origin: Debian' 'Label: Debian' --format '$(REPO_URI)' | sed -n 1p)
apt-config dump | grep -E '^Acquire::(https?::|Check-)' >"$folder/apt.conf" || true
# PostgreSQL's compiler for queries and the translations would be half of the image.
# shellcheck disable=SC2016  # so does mmdebstrap
mmdebstrap --quiet --variant=essential --mode=root --aptopt="$folder/apt.conf" --include=libdbd-pg-perl,nginx,postgresql \
    --customize-hook='rm -rf "$1"/usr/lib/*/libLLVM* "$1"/usr/lib/*/libz3* "$1"/usr/share/doc "$1"/usr/share/locale "$1"/var/lib/postgresql/*' \
    bookworm "$folder/new.tar" "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $source bookworm main"
mv "$folder/new.tar" "$folder/image.tar"
