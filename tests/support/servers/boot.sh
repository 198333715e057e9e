#!/bin/sh
# Boots a server: boot.sh ROOT NAME ADDRESS MAC CGROUP. It starts in the site's namespaces, and exits when the server is off.
set -eu
root=$1 name=$2 address=$3 mac=$4 cgroup=$5

case ${STAGE:-site} in
site)
    ip link delete "$name" 2>/dev/null || true  # the kernel removes the last boot's link only after a while
    mkdir -p "$cgroup"
    find "$cgroup" -mindepth 1 -depth -type d -delete
    STAGE=network exec unshare --net sh "$0" "$@" ;;
network)
    ip link add eth0 address "$mac" type veth peer name "$name" netns 1
    nsenter --target 1 --net ip link set "$name" master lan up
    ip address add "$address/24" dev eth0
    ip link set eth0 up
    ip link set lo up
    echo 0 >/proc/sys/net/ipv4/ip_forward  # a new namespace inherits this machine's setting
    STAGE=cgroup exec unshare --pid --fork --kill-child sh "$0" "$@" ;;
cgroup)
    echo 0 >"$cgroup/cgroup.procs"
    STAGE=mounts exec unshare --mount --uts --ipc --cgroup sh "$0" "$@" ;;
esac

cd "$root"
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/pts dev/shm dev/net
cp -a /dev/net/tun dev/net  # for wireguard-go
mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
ln -s pts/ptmx dev/ptmx
touch dev/console

# A server must not change the kernel that it shares with this machine. Only the network's settings are its own.
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
[ ! -e proc/sysrq-trigger ] || mount --bind dev/null proc/sysrq-trigger
cat /proc/sys/kernel/random/uuid >dev/.boot_id
mount --bind dev/.boot_id proc/sys/kernel/random/boot_id

pivot_root . mnt
cd /
umount --lazy /mnt
mount --make-rshared /
exec env -i container=other setpriv --bounding-set "$DROPPED" /lib/systemd/systemd
