# Installs, runs, upgrades, removes and purges the Debian package, under a systemd of its own and in
# a copy of this machine's root. Both vanish with the namespaces of this script. It needs root:
#
#   unshare --mount --net --pid --fork --cgroup --ipc --uts --kill-child \
#       bash debian.sh OLD.deb NEW.deb EMPTY-FOLDER
#
# Exit code 77: this machine does not allow that.
set -eu
trap 'exit 77' ERR
old=$(realpath "$1") new=$(realpath "$2") inside=$(realpath "$(dirname "$0")")/inside.sh
cd "$3"

ip link set lo up
mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
cp "$old" root/old.deb
cp "$new" root/new.deb
cp "$inside" root/inside.sh

mount -t proc proc root/proc
mount -t sysfs sysfs root/sys
mount -t tmpfs tmpfs root/sys/fs/cgroup
mkdir root/sys/fs/cgroup/systemd
mount -t cgroup -o none,name=systemd cgroup root/sys/fs/cgroup/systemd ||
    mount -t cgroup2 cgroup2 root/sys/fs/cgroup
for folder in run tmp dev; do mount -t tmpfs tmpfs root/$folder; done
for device in null zero full random urandom tty; do
    touch root/dev/$device
    mount --bind /dev/$device root/dev/$device
done
mkdir root/dev/pts root/dev/shm
mount -t devpts -o newinstance devpts root/dev/pts
ln -s pts/ptmx root/dev/ptmx
ln -s /proc/self/fd root/dev/fd

# This systemd starts nothing but the test. The nodes do without its usual first steps, too.
units=root/etc/systemd/system
mkdir -p $units/store.service.d $units/store-server@.service.d $units/store-lb@.service.d
printf '[Unit]\nDefaultDependencies=no\n[Service]\nStandardError=append:/nodes.log\n' |
    tee $units/{store,store-server@}.service.d/test.conf >$units/store-lb@.service.d/test.conf
ln -s /dev/null $units/network-online.target
cat >$units/test.service <<'UNIT'
[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart=/bin/bash /inside.sh
StandardOutput=append:/test.log
StandardError=append:/test.log
UNIT

mkdir root/outside
cd root
pivot_root . outside
umount -l /outside
exec env -i container=lxc PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    /lib/systemd/systemd --unit=test.service --log-target=null --show-status=no
