#!/usr/bin/env bash
# Starts systemd as the first process of a machine with files and processes of its own. The caller gives it a network
# namespace. The arguments are the machine's name, the folder of its files, the files that all machines share, its
# control group, and whether /sys is "rw" or "ro".
set -euo pipefail
mkdir -p "$2"/{changes,work,root} "$4"
echo $$ >"$4/cgroup.procs"

# shellcheck disable=SC2016  # the shell inside expands it
exec unshare --mount --pid --uts --ipc --cgroup --fork --kill-child --propagation private bash -euc '
    name=$1 folder=$2 shared=$3
    # This is still the /proc of the outside, with the process id that is valid there.
    read -r pid _ </proc/self/stat
    mount -t overlay overlay -o "lowerdir=$shared,upperdir=$folder/changes,workdir=$folder/work" "$folder/root"
    cd "$folder/root"
    mkdir -p old var/log/journal
    mount -t proc proc proc
    # Most settings outside of net belong to the whole kernel, and systemd would change some, such as fs.nr_open.
    for settings in proc/sys/*; do
        [ "$settings" = proc/sys/net ] || mount --bind -o ro "$settings" "$settings"
    done
    # So do the formats of programs, which these units would register and remove.
    mkdir -p etc/systemd/system
    for unit in systemd-binfmt.service proc-sys-fs-binfmt_misc.automount; do ln -sf /dev/null "etc/systemd/system/$unit"; done
    mount -t sysfs sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t bpf bpf sys/fs/bpf
    mount -o "remount,bind,$4" sys
    mount -t tmpfs -o mode=755 tmpfs run
    mount -t tmpfs tmpfs tmp
    mount -t tmpfs -o mode=755 tmpfs dev
    mkdir dev/net dev/pts dev/shm
    for device in full:1:7 fuse:10:229 net/tun:10:200 null:1:3 random:1:8 tty:5:0 urandom:1:9 zero:1:5; do
        IFS=: read -r path major minor <<<"$device"
        mknod -m 666 "dev/$path" c "$major" "$minor"
    done
    mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
    # Container runtimes store their images in an overlay too, and the kernel does not stack them.
    for runtime in containerd containers docker; do
        mkdir -p "$folder/$runtime" "var/lib/$runtime"
        mount --bind "$folder/$runtime" "var/lib/$runtime"
    done
    hostname "$name"
    echo "$name" >etc/hostname
    printf "127.0.0.1 localhost\n127.0.1.1 %s\n" "$name" >etc/hosts
    [ -s etc/machine-id ] || tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
    echo "$pid" >"$folder/pid"
    pivot_root . old
    PATH=/usr/sbin:/usr/bin
    umount -l /old
    mount --make-rshared /
    exec env -i container=lab PATH=$PATH /sbin/init
' machine "$1" "$2" "$3" "$5"
