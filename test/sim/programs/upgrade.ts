import { Exit, type Program, type SimNode } from "../world.ts";
import { setVersion } from "./guest-identity.ts";
import { TASKS } from "./guests.ts";
import { freezeServices } from "./ha.ts";
import { changePackages, shutDownGuests } from "./no-quorum.ts";
import { bootState } from "./pve-guests.ts";
import { isActive } from "./systemd.ts";

/* apt, the boot loader, a reboot, and what `upgrade` asks before one (docs/dev/facts/proxmox.md#reboots). */

export const [OLD_KERNEL, NEW_KERNEL] = ["6.17.2-1-pve", "6.17.4-1-pve"];
export const [PIN, NEXT_PIN] = ["/etc/kernel/proxmox-boot-pin", "/etc/kernel/next-boot-pin"];
/** The kernel that the boot loader was last told to boot. Without this file it boots the newest one. */
export const LOADER = "/boot/efi/loader/default";
/** What `apt-get --simulate dist-upgrade` prints. */
export const PENDING = "/var/lib/apt/pending";
/** One line for each reason to reboot. */
export const REBOOT_REQUIRED = "/run/reboot-required.pkgs";
export const BOOT_ID = "/proc/sys/kernel/random/boot_id";
export const DPKG_STATUS = "/var/lib/dpkg/status";
const RELEASE = "/proc/sys/kernel/osrelease";

const INSTALL_MS = 30_000;
/** It is longer than HA waits before it recovers the guests of a node. */
const REBOOT_MS = 150_000;

export function offerPackage(node: SimNode, name = "curl"): void {
  node.write(PENDING, `Inst ${name} [1] (2 Debian [amd64])\n`);
}

export function offerKernel(node: SimNode): void {
  node.write(`/boot/vmlinuz-${OLD_KERNEL}`, "");
  node.write(PENDING, `Inst proxmox-kernel-${NEW_KERNEL}-signed (6.17.4-1 Proxmox [amd64])\n`);
}

export function kernelOf(node: SimNode): string {
  return node.read(RELEASE) ?? OLD_KERNEL;
}

export function boot(node: SimNode): void {
  const newest = node.read(`/boot/vmlinuz-${NEW_KERNEL}`) === undefined ? OLD_KERNEL : NEW_KERNEL;
  node.write(RELEASE, node.read(LOADER) ?? newest);
  node.write(BOOT_ID, `boot-${node.world.nextSerial()}\n`);
  if (node.read(NEXT_PIN) === undefined) return;
  node.write(NEXT_PIN, undefined);
  node.write(LOADER, node.read(PIN));
}

/** Under the shutdown policy "failover", HA recovers the services that were not frozen before. */
export function reboot(node: SimNode): void {
  node.world.log.push(`${node.name}: (reboot)`);
  if (!node.read("/etc/pve/datacenter.cfg")?.includes("shutdown_policy=failover")) freezeServices(node);
  shutDownGuests(node);
  node.sync();
  node.crash();
  node.world.clock.after(REBOOT_MS, () => node.boot());
}

/** The state of tailmox-upgrade.service. */
const apt = () => ({ state: "inactive" });

/** What `ip -json` prints for a node's routes and neighbours. */
export const lan = () => ({ route: [] as object[], neigh: [] as object[] });

function install(node: SimNode): void {
  const manager = /^Inst pve-manager \S+ \((\d+\.\S+)/m.exec(node.read(PENDING) ?? "")?.[1];
  if (manager) setVersion(node, manager);
  if (node.read(PENDING)?.includes("-kernel-")) {
    node.write(`/boot/vmlinuz-${NEW_KERNEL}`, "");
    node.write(REBOOT_REQUIRED, `${node.read(REBOOT_REQUIRED) ?? ""}vmlinuz-${NEW_KERNEL}\n`);
  }
  node.write(PENDING, undefined);
  changePackages(node);
}

export const overrides: Record<string, Program> = {
  "dpkg-query": ({ node, args }) =>
    args.length === 3 && args[2]?.startsWith(`\${db:Status-Want}`)
      ? [...(node.read(DPKG_STATUS) ?? "").matchAll(/^Package: (.*)\nStatus: (\w+)/gm)]
          .map(([, name, want]) => `${want} ${name}\n`)
          .join("")
      : undefined,
  env: ({ args }) => (args.join(" ").startsWith("LC_ALL=C apt-get update") ? "" : undefined),
  uname: ({ node, args }) => (args[0] === "-r" ? `${kernelOf(node)}\n` : undefined),
  "systemd-run"({ world, node, args }) {
    if (!args.includes("--unit=tailmox-upgrade.service")) return undefined;
    const [unit, { system }] = [node.remember(apt), node];
    if (unit.state !== "inactive") throw new Exit("Unit tailmox-upgrade.service was already loaded");
    unit.state = "activating";
    world.clock.after(INSTALL_MS, () => {
      if (system.isAlive) install(node);
      unit.state = "active";
    });
    return "";
  },
  systemctl({ node, args }) {
    const line = args.join(" ");
    if (/^stop (?:--no-block )?pve-ha-lrm/.test(line)) freezeServices(node);
    if (line === "show --property=SystemState") return "SystemState=running\n";
    if (line.startsWith("show --property=UserspaceTimestamp"))
      return `UserspaceTimestamp=@${Math.floor((node.bootedMs + node.clockErrorMs) / 1000)}\n`;
    if (line.startsWith("show pve-guests"))
      return `Job=${node.remember(bootState).mustStartGuests ? 1 : ""}\n`;
    if (line.startsWith("show tailmox-upgrade")) return `ActiveState=${node.remember(apt).state}\nJob=\n`;
    if (line === "is-active tailmox-reboot.timer" && isActive(node, "tailmox-reboot")) return "active\n";
    if (line === "reboot") reboot(node);
    else if (line === "stop tailmox-upgrade.service") node.remember(apt).state = "inactive";
    else return undefined;
    return "";
  },
};

export const programs: Record<string, Program> = {
  "list-updates.sh": ({ node }) => `Offered 9.2.11\n${node.read(PENDING) ?? ""}`,
  "apt-mark"({ node, args: [verb, name] }) {
    if (verb !== "unhold") return undefined;
    node.write(
      DPKG_STATUS,
      node.read(DPKG_STATUS)?.replace(`${name}\nStatus: hold`, `${name}\nStatus: install`),
    );
    return "";
  },
  "update-grub": () => "",
  "list-own-versions.sh": () => "Architecture amd64\n",
  "list-reboot-reasons.sh": ({ node }) => node.read(REBOOT_REQUIRED) ?? "",
  "control-addresses.sh": () => "",
  "try-connect.pl": () => "",
  df: () => "Avail\n50000000000\n",
  stat: ({ args }) => (args.at(-1)?.endsWith("proxmox-boot-tool") ? "" : undefined),
  tailscale: ({ args }) => (args[1] === "prefs" ? '{"ControlURL":"https://hs.example.org"}' : undefined),
  ip({ node, args }) {
    const { route, neigh } = node.remember(lan);
    if (!args.includes("show")) return undefined;
    return JSON.stringify(args[1] === "route" ? route : args[1] === "neigh" ? neigh : []);
  },
  /** The node boots from an ESP, so only `refresh` reaches the boot loader. */
  "proxmox-boot-tool"({ node, args: [first, verb, kernel = "", flag] }) {
    if (first === "refresh") node.write(LOADER, node.read(NEXT_PIN) ?? node.read(PIN));
    if (verb === "pin") node.write(flag === "--next-boot" ? NEXT_PIN : PIN, kernel);
    if (verb === "unpin") node.write(NEXT_PIN, undefined);
    if (verb === "unpin" && kernel === "") node.write(PIN, undefined);
    return "";
  },
  pvesh({ node, args }) {
    if (args[1] !== `/nodes/${node.name}/tasks` || !args.includes("--vmid")) return undefined;
    const option = (flag: string) => args[args.indexOf(flag) + 1];
    const starts = [...(node.read(TASKS) ?? "").matchAll(/^UPID:\S+:(\w+):qmstart:(\d+):\S+/gm)].filter(
      ([, time = "", id]) =>
        id === option("--vmid") && Number.parseInt(time, 16) >= Number(option("--since")),
    );
    return JSON.stringify(starts.map(([upid]) => ({ upid, type: option("--typefilter"), status: "OK" })));
  },
};
