#!/bin/bash
# Builds a user-mode Linux with OpenZFS in it, and its initramfs, into /out. Runs in the Debian root that kernel.ts
# makes for it and throws away.
set -euo pipefail
export ARCH=um MAKEFLAGS="-s -j$(nproc)"
mkdir /out /linux /initramfs

# Unpacked, not installed: the package would build modules for this machine's kernel.
apt-get update -qq
apt-get download -qq zfs-dkms
dpkg --extract zfs-dkms_*.deb /zfs
tar -xf /usr/src/linux-source-*.tar.xz -C /linux --strip-components=1

cd /linux
# Linked statically it runs on hosts of both releases. The network driver forbids that for name look-ups, which a tap
# device does not need.
sed -i '/select MAY_HAVE_RUNTIME_DEPS/d' arch/um/drivers/Kconfig
# This kernel keeps 2696 bytes of a process's floating-point state, but ptrace accepts only the CPU's whole state, which
# is larger with AMX. Nothing here uses those registers, so they are padded with zeros. ptrace ignores any excess.
sed -i '/if (ptrace(PTRACE_SETREGSET, pid, NT_X86_XSTATE/i\
static char padded[65536];\
iov.iov_base = __builtin_memcpy(padded, fp_regs, iov.iov_len);\
iov.iov_len = sizeof(padded);' arch/x86/um/os-Linux/registers.c
KCONFIG_ALLCONFIG=/kernel.config make allnoconfig
make prepare scripts

cd /zfs/usr/src/zfs-*
MAKEFLAGS= ./configure --quiet --with-config=kernel --enable-linux-builtin --with-linux=/linux --with-linux-obj=/linux
./copy-builtin /linux
# Debian's package lacks the script that writes this.
echo "#define ZFS_META_GITREV \"${PWD##*/}\"" > /linux/include/zfs/zfs_gitrev.h

cd /linux
KCONFIG_ALLCONFIG=/kernel.config make allnoconfig
make linux
strip -o /out/linux linux

cd /initramfs
mkdir -p bin dev etc host proc run sys tmp
programs=(/bin/busybox /sbin/zfs /sbin/zpool /lib/udev/zvol_id)
cp "${programs[@]}" bin/
# libgcc_s is loaded only when a thread is cancelled, so ldd does not name it.
{ ldd "${programs[@]}" | grep -o '/[^ ]*\.so[^ ]*'; ls /lib/*/libgcc_s.so.1; } | sort -u | xargs cp -L --parents -t .
chroot . /bin/busybox --install -s /bin
# All the rest comes from the host, and can change without a new build.
printf '#!/bin/sh\nmount -t hostfs none /host\nexec sh /host/usr/lib/lab-zfs/boot.sh\n' > init
chmod +x init
find . | cpio --create --format=newc --quiet > /out/initramfs
