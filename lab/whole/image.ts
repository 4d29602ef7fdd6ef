import { existsSync } from "node:fs";
import { copyFile, mkdir, readFile, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { UserError } from "../../src/errors.ts";
import { lastLines } from "../../src/format.ts";
import { run } from "../../src/host/run.ts";
import { installDebian } from "../images/bootstrap.ts";
import { withLock } from "../images/lock.ts";
import { pruneImages } from "../images/prune.ts";
import { type ImageFile, masked, recipeDigest } from "../images/recipe.ts";
import { requireSpace } from "../images/space.ts";
import { writeFiles } from "../images/write-files.ts";
import { cacheDir } from "../paths.ts";
import { ensureDebianPackages, FOR_WHOLE_MACHINE } from "../setup/debian-packages.ts";
import CREATE_GROUPS from "./create-groups.sh" with { type: "text" };
import { DISKS, qemuArgv, SLOWEST_MS } from "./qemu.ts";

/**
 * Returns the directory with the whole machine's kernel, initramfs, disks and SSH keys, and builds it if it is missing or
 * its recipe has changed. Throws E_LAB_SETUP, E_LAB_NO_SPACE, E_LAB_IMAGE or E_LAB_BUSY.
 */
export async function ensureWholeImage(progress: (line: string) => void): Promise<string> {
  await ensureDebianPackages(FOR_WHOLE_MACHINE, progress);
  const images = join(cacheDir, "images");
  const dir = join(images, `whole-${recipeDigest(RECIPE)}`);
  if (existsSync(dir)) return dir;
  const buildOnce = async () => {
    if (existsSync(dir)) return;
    progress("building the whole machine (usually 2 min)");
    await requireSpace(dir, 3_000, "the whole machine's image");
    await build(`${dir}.partial`);
    await rename(`${dir}.partial`, dir);
    await pruneImages(images, "whole", [dir], progress);
  };
  await withLock(join(images, "whole.lock"), buildOnce, progress);
  return dir;
}

/** It is the address that QEMU's own network expects. */
const NETWORK_UNIT = `[Service]
Type=oneshot
ExecStartPre=modprobe virtio_net
ExecStart=ip address add 10.0.2.15/24 dev eth0
ExecStart=ip link set eth0 up
`;

const FILES: readonly ImageFile[] = [
  { path: "/etc/hostname", content: "pve1\n" },
  { path: "/etc/fstab", content: "/dev/pve/root / ext4 errors=remount-ro 0 1\n" },
  { path: "/etc/systemd/system/lab-network.service", content: NETWORK_UNIT },
  { path: "/etc/systemd/system/multi-user.target.wants/lab-network.service", link: "../lab-network.service" },
  {
    path: "/etc/ssh/sshd_config.d/lab.conf",
    content: "UsePAM no\nLoginGraceTime 0\nPerSourcePenalties no\n",
  },
  { path: "/usr/local/sbin/create-groups", content: CREATE_GROUPS, mode: 0o755 },
  // These would only take emulated time. Tests start the ZFS daemon when they need it.
  ...["apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "e2scrub_all.timer"].map(masked),
  ...["e2scrub_reap.service", "fstrim.timer", "getty.target", "zfs-fuse.service"].map(masked),
];

const RECIPE = {
  suite: "trixie",
  packages: [
    ...["linux-image-amd64", "initramfs-tools", "kmod", "udev", "systemd", "systemd-sysv", "dbus"],
    ...["lvm2", "dmeventd", "thin-provisioning-tools", "mdadm", "procps", "iproute2", "openssh-server"],
    // tailmox's scripts find these on every Proxmox host.
    ...["perl", "libnet-ssleay-perl", "zstd", "rsync", "e2fsprogs"],
    // Tests make the guests' disks with these.
    ...["btrfs-progs", "xfsprogs", "cryptsetup-bin", "fdisk", "zfs-fuse"],
  ],
  arguments: [
    ...["--variant=minbase", "--components=main"],
    // An initramfs with every driver is slow to unpack under emulation.
    `--setup-hook=cd "$1" && mkdir -p etc/initramfs-tools/conf.d usr/share/initramfs-tools/modules.d &&
      echo MODULES=list >etc/initramfs-tools/conf.d/lab &&
      printf '%s\\n' virtio_pci virtio_blk ext4 >usr/share/initramfs-tools/modules.d/lab`,
    // Proxmox's LVM has this default. Without it, a power cut can leave a pool inactive (docs/dev/facts/lvm-thin.md#power-failures).
    `--customize-hook=sed -i '/^global {/a thin_check_options = ["-q", "--clear-needs-check-flag"]' "$1/etc/lvm/lvm.conf" &&
      chroot "$1" update-initramfs -u`,
  ],
  files: FILES,
};

async function build(dir: string): Promise<void> {
  const root = join(dir, "root");
  await rm(dir, { recursive: true, force: true });
  await mkdir(dir, { recursive: true });
  await installDebian(RECIPE, root);
  await runOk(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", join(dir, "key")]);
  await writeFiles(root, [...FILES, { path: "/root/.ssh/authorized_keys", from: join(dir, "key.pub") }]);
  const hostKey = await readFile(join(root, "etc/ssh/ssh_host_ed25519_key.pub"), "utf8");
  await writeFile(join(dir, "known_hosts"), `* ${hostKey}`);
  for (const name of ["vmlinuz", "initrd.img"]) await copyFile(join(root, name), join(dir, name));
  const writeRoot = (disk: string, offset: number) =>
    runOk(["mke2fs", "-qF", "-t", "ext4", "-d", root, "-E", `offset=${offset},nodiscard`, disk, "2G"], {
      timeoutMs: SLOWEST_MS,
    });
  // LVM needs a kernel with the device mapper, which this machine may lack. Copying files is faster outside of QEMU.
  const installer = join(dir, "installer.raw");
  await runOk(["truncate", "-s", "210G", installer, ...DISKS.map((name) => join(dir, name))]);
  await writeRoot(installer, 0);
  await createGroups(dir, installer);
  await writeRoot(join(dir, DISKS[0]), 2 ** 20);
  for (const path of [root, installer]) await rm(path, { recursive: true });
}

async function createGroups(dir: string, installer: string): Promise<void> {
  const { stdout, stderr } = await run(
    [
      ...qemuArgv(dir, "root=/dev/vdc rw init=/usr/local/sbin/create-groups"),
      ...["-drive", `if=virtio,format=raw,file=${installer}`, "-serial", "stdio", "-no-reboot"],
    ],
    { timeoutMs: SLOWEST_MS },
  );
  if (stdout.includes("The volume groups exist.")) return;
  throw new UserError("E_LAB_IMAGE", "the whole machine could not create its volume groups", {
    likely: lastLines(`${stdout}${stderr}`, 12),
    fix: "see lab/whole/create-groups.sh",
  });
}
