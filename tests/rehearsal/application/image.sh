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
# Steps copy the image many times. PostgreSQL's compiler for queries, translations and manuals would be most of it.
# shellcheck disable=SC2016  # so does mmdebstrap
mmdebstrap --quiet --variant=essential --mode=root --aptopt="$folder/apt.conf" --include=libdbd-pg-perl,nginx,postgresql \
    --customize-hook='rm -rf "$1"/usr/lib/*/libLLVM* "$1"/usr/lib/*/libz3* "$1"/usr/lib/postgresql/*/lib/bitcode "$1"/var/lib/postgresql/*' \
    --customize-hook='rm -rf "$1"/usr/lib/*/gconv "$1"/usr/share/doc "$1"/usr/share/i18n "$1"/usr/share/locale "$1"/usr/share/man' \
    bookworm "$folder/new.tar" "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $source bookworm main"
mv "$folder/new.tar" "$folder/image.tar"
