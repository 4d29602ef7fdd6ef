import { readFile } from "node:fs/promises";
import { join } from "node:path";
import type { ImageFile } from "../images/recipe.ts";
import { projectDir } from "../paths.ts";
import type { MockPrograms } from "./build.ts";
import { RELEASE_FILE, RELEASES, type Release } from "./node/release.ts";

const EXECUTABLE = "/usr/lib/lab-pve/lab-pve";
/** Proxmox's own modules, as far as tailmox calls them (docs/dev/facts/proxmox.md#another-number, docs/dev/facts/no-quorum.md). */
const PERL_MODULES = [
  "API2/LXC/Status",
  "API2/Qemu",
  "AbstractConfig",
  "Cluster",
  "LXC",
  "LXC/Config",
  "QemuConfig",
  "QemuServer",
  "QemuServer/Monitor",
  "Storage",
  "Tools",
];
const PERL_PROGRAMS = {
  "/usr/sbin/qm": "qm",
  "/usr/bin/pvesh": "qm",
  "/usr/sbin/pct": "pct",
  "/usr/share/lxc/hooks/lxc-pve-prestart-hook": "prestart-hook",
};
/** The programs that are one executable, by the names under which Proxmox has them in /usr/bin. */
const PROGRAMS = ["pvecm", "pvenode", "pveversion", "pveproxy", "pvestatd", "pvesm", "pvesr", "ha-manager"];
const FOLDERS = [
  "/etc/pve",
  "/var/lib/pve-cluster",
  "/var/lib/vz",
  "/var/log/pve",
  "/var/log/pve/tasks",
  "/var/lib/lab-pve",
];
const UNITS = [
  "pve-cluster",
  "pvedaemon",
  "pveproxy",
  "pvestatd",
  "pve-ha-lrm",
  "pve-firewall",
  "pvescheduler",
  "lab-pve-installer",
  "pve-guests",
  "qemu-guest-agent",
];

export const PERL_FILES = [
  ...PERL_MODULES.map((name) => ({
    path: `/usr/share/perl5/PVE/${name}.pm`,
    from: join(projectDir, `lab/pve/perl/${name}.pm`),
  })),
  ...Object.entries(PERL_PROGRAMS).map(([path, name]) => ({
    path,
    from: join(projectDir, `lab/pve/programs/${name}.pl`),
    mode: 0o755,
  })),
];

/** Everything that turns a Debian root into a host that plays a Proxmox release. */
export async function mockFiles(release: Release["name"], built: MockPrograms): Promise<ImageFile[]> {
  const units = await Promise.all(UNITS.map(unitFiles));
  return [
    { path: EXECUTABLE, from: built.executable, mode: 0o755 },
    { path: "/usr/bin/pmxcfs", from: built.pmxcfs, mode: 0o755 },
    ...PROGRAMS.map((name) => ({ path: `/usr/bin/${name}`, link: `../lib/lab-pve/lab-pve` })),
    ...["installer", "guests", "volume"].map((name) => ({
      path: `/usr/lib/lab-pve/lab-pve-${name}`,
      link: "lab-pve",
    })),
    { path: "/usr/lib/lab-pve/pve-ha-lrm", content: HA_LRM, mode: 0o755 },
    { path: "/usr/lib/lab-pve/pve-firewall", content: FIREWALL, mode: 0o755 },
    ...PERL_FILES,
    { path: RELEASE_FILE, content: `${JSON.stringify(RELEASES[release], undefined, 2)}\n` },
    ...units.flat(),
    // Folders that Proxmox's packages bring; an image of files has no empty ones.
    {
      path: "/usr/lib/tmpfiles.d/lab-pve.conf",
      content: FOLDERS.map((folder) => `d ${folder} 0755 root root -\n`).join(""),
    },
    // Debian enables it, too; here it says so in the image, and starts only when it is configured.
    wanted("corosync", "/usr/lib/systemd/system/corosync.service"),
    ...packageFiles(RELEASES[release]),
  ];
}

/**
 * All that a node without HA resources shows of its resource manager: a file in /etc/pve that changes every five
 * seconds, as long as there is quorum (docs/dev/facts/proxmox.md#high-availability).
 */
const HA_LRM = `#!/bin/sh
status='{"mode":"active","results":{},"state":"wait_for_agent_lock","timestamp":%s}'
new=/etc/pve/local/lrm_status.tmp.$$
while sleep 5; do
  { printf "$status" "$(date +%s)" >$new && mv $new /etc/pve/local/lrm_status; } 2>/dev/null
done
`;

/**
 * The firewall filters nothing. It follows /etc/pve as the real one does, each second, and notes in a file whenever it
 * would apply something else: so one can see that it fell for want of its files
 * (docs/dev/facts/proxmox.md#joining-with-guests).
 */
const FIREWALL = `#!/bin/sh
cd /
while :; do
  on=0; grep -qs '^enable: *1' /etc/pve/firewall/cluster.fw && on=1
  rules=$(cat /etc/pve/firewall/*.fw /etc/pve/local/host.fw 2>/dev/null | grep -cE '^(IN|OUT|FORWARD|GROUP) ')
  [ "$on $rules" = "$last" ] || echo "enable: $on, rules: $rules" >>/run/lab-pve-firewall
  last="$on $rules"
  sleep 5
done
`;

async function unitFiles(name: string): Promise<ImageFile[]> {
  const path = `/usr/lib/systemd/system/${name}.service`;
  const content = await readFile(join(projectDir, `lab/pve/units/${name}.service`), "utf8");
  return [{ path, content }, wanted(name, path)];
}

function wanted(name: string, unit: string): ImageFile {
  return { path: `/etc/systemd/system/multi-user.target.wants/${name}.service`, link: unit };
}

/**
 * Proxmox's packages as dpkg knows them, so that `dpkg-query -W -f '${Version}' pve-cluster` answers as on a
 * real host (docs/dev/facts/proxmox.md#versions): entries of its database, without files of their own.
 */
function packageFiles(release: Release): ImageFile[] {
  const packages: Readonly<Record<string, string>> = {
    "proxmox-ve": release.proxmoxVe,
    "pve-cluster": release.pveCluster,
    "pve-manager": release.pveManager,
  };
  return [
    {
      path: "/var/lib/dpkg/status",
      append: Object.entries(packages)
        .map(([name, version]) => statusEntry(name, version))
        .join(""),
      // Debian's corosync plays Proxmox's. "+really" is Debian's way to name the version that is inside a package.
      edit: { pattern: "^(Package: corosync\\n(?:.+\\n)*?Version: )", by: `$1${release.corosync}+really` },
    },
    ...Object.keys(packages).map((name) => ({ path: `/var/lib/dpkg/info/${name}.list`, content: "/.\n" })),
  ];
}

function statusEntry(name: string, version: string): string {
  return `Package: ${name}
Status: install ok installed
Priority: optional
Section: admin
Maintainer: Lab <lab@example.invalid>
Architecture: all
Version: ${version}
Description: part of Proxmox VE, played by a lab's mock

`;
}
