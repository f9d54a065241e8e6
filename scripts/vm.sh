# shellcheck shell=bash
# What scripts/kernels and scripts/arm64 share: virtual machines made of Debian's packages, which are unpacked and not installed.
#
# The script sets FILES, the folder for all of it; GUEST, the machines' architecture; BUSYBOX, a static one for that; SUITES; and
# TIMEOUT, after which a machine counts as hanging.

MODULES=$FILES/system/usr/lib/modules
# The architecture of the packages that apt fetches.
ARCH=$GUEST
PROCESSORS=(-accel "tcg,thread=multi" -smp 2)

say() { printf '\033[1m%s:\033[0m %s\n' "${0##*/}" "$*" >&2; }

# Calls apt with Debian's SUITES, as if nothing was installed: then it fetches what a package depends on, too.
apt() {
    "apt-$1" -qq -o Dir::State="$FILES/apt" -o Dir::State::status=/dev/null -o Dir::Cache="$FILES/apt" \
        -o Dir::Etc::SourceList="$FILES/apt/sources" -o Dir::Etc::SourceParts=/dev/null \
        -o APT::Architecture="$ARCH" -o APT::Architectures="amd64,$GUEST" \
        -o APT::Install-Recommends=0 -o APT::Sandbox::User=root -o Acquire::Check-Valid-Until=false "${@:2}"
}

# unpack FOLDER PACKAGE…: puts the files where Debian has them today, below /usr.
unpack() {
    local package
    mkdir -p "$1"
    for package in "${@:2}"; do
        dpkg-deb --fsys-tarfile "$package" | tar -x -C "$1" --transform 's,^\./\(s\?bin\|lib\(64\)\?\)\(/\|$\),./usr/\1\3,'
    done
    rm "${@:2}"
}

update_lists() {
    local mirror
    mkdir -p "$FILES"/apt/{lists/partial,archives/partial}
    # This machine says where its packages come from.
    # shellcheck disable=SC2016  # apt-get expands it
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | grep -v security | head -n 1)
    printf "deb $mirror %s main\n" "${SUITES[@]}" >"$FILES/apt/sources"
    apt get update
}

# fetch FOLDER PACKAGE…: unpacks packages with all that they need, unless the folder exists.
fetch() {
    [ ! -e "$1" ] || return 0
    say "fetching ${*:2}"
    apt get -t trixie --download-only --yes install "${@:2}"
    # Its links, such as /bin, would collide with the folders below /usr.
    rm -f "$FILES"/apt/archives/base-files_*.deb
    unpack "$FILES/new" "$FILES"/apt/archives/*.deb
    mv "$FILES/new" "$1"
}

# fetch_kernel VERSION [FLAVOUR]: prints the whole version.
fetch_kernel() {
    local version package
    version=$(apt cache pkgnames "linux-image-$1" | sed -n "s/^linux-image-\($1[^0-9].*[0-9+].*-${2:-$ARCH}\)$/\1/p" |
        grep -vE 'cloud|-rt-' | sort -V | tail -n 1)
    [ -n "$version" ] || { say "Debian has no Linux $1" && exit 1; }
    if [ ! -e "$MODULES/$version/initramfs" ]; then
        say "fetching Linux $version"
        # Since 7.1, a kernel has several packages.
        for package in image base binary modules; do
            (cd "$FILES/apt/archives" && apt get download "linux-$package-$version" 2>/dev/null) || [ $package != image ]
        done
        unpack "$FILES/system" "$FILES"/apt/archives/*.deb
        mv "$FILES/system/boot/vmlinuz-$version" "$MODULES/$version/vmlinuz" 2>/dev/null || true
        depmod -b "$FILES/system/usr" "$version"
        make_initramfs "$version"
    fi
    echo "$version"
}

# The first file system of a machine: BusyBox, and the modules that it takes to mount this machine's files.
make_initramfs() {
    local folder module
    folder=$(mktemp -d)
    mkdir "$folder"/{dev,files,system,memory,root}
    cp "$BUSYBOX" "$folder"
    {
        printf '%s\n' '#!/busybox sh' '/busybox mount -t devtmpfs dev /dev'
        modprobe -d "$FILES/system/usr" -S "$1" -aD virtio_pci virtio_console overlay 9pnet_virtio 9p |
            sed -n 's/^insmod \([^ ]*\).*/\1/p' | awk '!seen[$0]++' | while read -r module; do
            xz -dcf "$module" >"$folder/$(basename "$module" .xz)"
            echo "/busybox insmod /$(basename "$module" .xz)"
        done
        cat <<'INIT'
for share in files system; do
    /busybox mount -t 9p -o trans=virtio,ro,cache=loose,msize=512000 $share /$share
done
/busybox mount -t tmpfs memory /memory
/busybox mkdir /memory/changed /memory/work
/busybox mount -t overlay -o lowerdir=/system:/files,upperdir=/memory/changed,workdir=/memory/work root /root
exec /busybox switch_root /root "$SCRIPT" inside
INIT
    } >"$folder/init"
    chmod +x "$folder/init"
    (cd "$folder" && find . | "$FILES/tools/usr/bin/busybox" cpio -o -H newc 2>/dev/null | gzip -1) >"$FILES/initramfs"
    mv "$FILES/initramfs" "$MODULES/$1/"
    rm -r "$folder"
}

# qemu PROGRAM VERSION ROOT OPTION…: boots a kernel on the files in ROOT, and prints what its console hvc0 shows.
qemu() {
    local tools=$FILES/tools/usr folder=$MODULES/$2
    share() { echo "-virtfs local,mount_tag=$1,path=$2,security_model=none,multidevs=remap,readonly=on"; }
    # shellcheck disable=SC2046  # several words
    timeout --foreground "$TIMEOUT" "$tools/lib64/ld-linux-x86-64.so.2" --library-path "$tools/lib/x86_64-linux-gnu" \
        "$tools/bin/$1" -L "$tools/share/qemu" -L "$tools/share/seabios" "${PROCESSORS[@]}" -nodefaults \
        -display none -no-reboot -kernel "$folder/vmlinuz" -initrd "$folder/initramfs" \
        -device virtio-serial -chardev stdio,id=terminal,signal=off -device virtconsole,chardev=terminal \
        $(share files "$3") $(share system "$FILES/system") "${@:4}" </dev/null | sed -u 's,\r$,,'
}
