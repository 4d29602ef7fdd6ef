import { runOk } from "../../scripts/run-ok.ts";
import { UserError } from "../../src/errors.ts";
import { updateLists } from "../../src/host/packages.ts";
import { run } from "../../src/host/run.ts";

/** Names of Debian packages, each with what for. */
type Packages = Readonly<Record<string, string>>;

/** What a lab needs of this machine. Go, Node and npm are the user's to bring. */
export const FOR_LABS: Packages = {
  mmdebstrap: "builds the hosts' root file systems",
  "systemd-container": "boots the hosts (systemd-nspawn)",
  iproute2: "creates the lab's networks",
  ethtool: "disables offloading on emulated links",
  nftables: "emulates home routers (NAT)",
  "iputils-ping": "measures links",
  e2fsprogs: "formats the hosts' disks",
  fuse3: "mounts /etc/pve",
  "util-linux": "provides loop devices, nsenter and real-time scheduling",
  procps: "changes the kernel settings of emulated routers",
  "dnsmasq-base": "runs the lab's DNS server",
  "openssh-client": "generates the hosts' SSH keys",
  "debian-archive-keyring": "verifies the hosts' Debian packages",
  gnupg: "signs the lab's package repository",
  openssl: "creates the lab's certificate authority",
  "ca-certificates": "verifies the certificates of package registries",
  gcc: "builds the mock of /etc/pve (cgo)",
  "libc6-dev": "builds the mock of /etc/pve (cgo)",
  "libcpg-dev": "provides corosync's messaging library",
  "libquorum-dev": "provides corosync's quorum library",
  "libcmap-dev": "provides corosync's configuration library",
};

/** What the whole machine needs, which runs without a lab of containers. */
export const FOR_WHOLE_MACHINE: Packages = {
  "qemu-system-x86": "emulates the whole machine",
  mmdebstrap: "builds its root file system",
  "debian-archive-keyring": "verifies its Debian packages",
  e2fsprogs: "writes its root file system to its disk",
  "openssh-client": "runs commands in it",
};

/** What the tests need besides. */
export const FOR_TESTS: Packages = {
  ...FOR_LABS,
  "apt-utils": "writes the apt repository of a release",
  chromium: "opens the monitoring dashboard in tests",
  conntrack: "deletes tracked connections in the tests of the guest network",
  iptables: "imitates the firewalls of Tailscale and Proxmox in tests",
  "libperl-critic-perl": "checks the Perl scripts",
  lintian: "checks the tailmox package",
  "man-db": "checks the man page",
  rsync: "copies files in the tests of mirrored directories",
  shellcheck: "checks the shell scripts",
  zstd: "compresses the streams in the tests of LVM-thin",
  zsh: "tests the shell completion",
  sqlite3: "backs up the mock's database in tests",
};

/** Installs what is missing of these, and says so. Throws E_LAB_SETUP without root or apt. */
export async function ensureDebianPackages(
  wanted: Packages,
  progress: (line: string) => void,
): Promise<void> {
  const missing = await missingPackages(wanted);
  if (missing.length === 0) return;
  if (process.getuid?.() !== 0) {
    throw new UserError("E_LAB_SETUP", `these Debian packages are missing: ${missing.join(" ")}`, {
      likely: "the lab was never set up on this machine, and only root can install packages",
      fix: `as root: apt-get install ${missing.join(" ")}`,
    });
  }
  for (const name of missing) progress(`Debian package ${name}: ${wanted[name]}`);
  // Somebody else's broken source must not stop us: what counts is whether the install works.
  await updateLists({ run }, ["-qq"], progress);
  await runOk(["apt-get", "install", "-y", "-qq", "--no-install-recommends", ...missing], {
    timeoutMs: 900_000,
    env: { DEBIAN_FRONTEND: "noninteractive" },
  });
}

/** Those that are not installed. */
export async function missingPackages(wanted: Packages): Promise<string[]> {
  // biome-ignore lint/suspicious/noTemplateCurlyInString: dpkg-query's own format, not a template of ours.
  const { stdout } = await run(["dpkg-query", "-W", "-f", "${Package} ${db:Status-Status}\n"]);
  const installed = new Set(
    stdout
      .split("\n")
      .filter((line) => line.endsWith(" installed"))
      .map((line) => line.split(" ")[0]),
  );
  return Object.keys(wanted).filter((name) => !installed.has(name));
}
