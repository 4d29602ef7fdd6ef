import { dirname } from "node:path/posix";
import { resolveIn } from "../../../src/cluster/hosts-file.ts";
import type { RunResult } from "../../../src/host/run.ts";
import { parseSettingsFile, totemTimers } from "../../../src/links/forecast/timers.ts";
import { firstLink, parseCorosyncConf, parseSections } from "../../../src/pve/corosync/conf.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../../src/pve/corosync/files.ts";
import type { Call, Program, SimNode, World } from "../world.ts";
import { isActive, stopUnit } from "./systemd.ts";

/* What `tune`, `bandwidth` and the LAN move need: corosync's links and timeouts, traffic shaping, and the rollbacks. */

/** The conditions on the links. A test changes them at any time. */
interface Links {
  /** Whether corosync's packets to this address on this link are dropped. */
  isBlocked: (address: string, link: number) => boolean;
  /** The number of membership changes that corosync reports. */
  rings: number;
  mbit: number;
  /** Two nodes with 900 Mbit/s between them. */
  fastPair?: readonly string[];
  /** The traffic of each node, apart from measurements. */
  otherMbit?: number;
}

/**
 * Makes corosync report the links and timeouts of each node's own corosync.conf, and Proxmox publish the address of
 * /etc/hosts. A blocked link is reported as down, but does not change the membership. `only` restricts
 * this to some commands.
 */
export function simulateLinks(world: World, { only = /^/ } = {}): Links {
  const links: Links = { isBlocked: () => false, rings: 1, mbit: 40 };
  const published = new Map<SimNode, string | undefined>();
  const resolve = (node: SimNode) => resolveIn(node.read("/etc/hosts") ?? "", node.name)[0];
  for (const node of world.nodes) published.set(node, resolve(node));
  const answer = (node: SimNode, command: string): string | undefined => {
    if (command.startsWith("corosync-cmapctl")) return cmap(node, links);
    if (
      /^(corosync-cfgtool -R|pvecm updatecerts|pvesh get \/version|ss |df |timedatectl |who|ip -json (neigh|route|-6))/.test(
        command,
      )
    )
      return "";
    if (command === "tailscale debug prefs") return JSON.stringify({ ControlURL: "", WantRunning: true });
    if (command.startsWith("getent ahosts")) return `${resolve(node)} STREAM\n`;
    if (command.startsWith("ip -json address")) return addresses(node);
    if (command === "systemctl restart pve-cluster") published.set(node, resolve(node));
    if (/^journalctl .*pve-cluster/.test(command))
      return `resolved node name '${node.name}' to '${published.get(node)}'\n`;
    if (command.startsWith("measure-stream.pl send")) return "sent 1000000 time\n";
    if (command.startsWith("cat -- /sys/class/net/tailscale0/"))
      return `${Math.round(world.seconds * (links.otherMbit ?? 0) * 125_000)}\n`.repeat(2);
    const isFast = links.fastPair?.every((name) => command.includes(` ${world.node(name).address} `));
    const mbit = isFast ? 900 : links.mbit;
    if (command.startsWith("measure-stream.pl receive"))
      return Array.from({ length: 30 }, (_, step) => `${step * 100} ${step * mbit * 12_500}\n`).join("");
    return undefined;
  };
  world.interceptors.push((line): Partial<RunResult> | undefined => {
    const [, name = "", command = ""] = /^(\S+): (.*)$/s.exec(line) ?? [];
    if (!only.test(command)) return undefined;
    const node = world.node(name);
    if (command === `systemctl stop ${SHAPER_ROLLBACK}.timer`) stopUnit(node, `${SHAPER_ROLLBACK}.service`);
    if (command.startsWith("systemctl is-active tailmox-bandwidth.path")) {
      const units = ["tailmox-bandwidth.path", `${SHAPER_ROLLBACK}.service`];
      return { stdout: units.map((unit) => (isActive(node, unit) ? "active\n" : "inactive\n")).join("") };
    }
    const stdout = answer(node, command);
    return stdout === undefined ? undefined : { stdout };
  });
  return links;
}

/** Replaces the links in corosync.conf. Each link number comes with the address that a node has on it. */
export function setLinks(world: World, links: Record<number, (node: SimNode) => string>): void {
  const first = world.node("pve1");
  const each = (format: (link: string, addressOf: (node: SimNode) => string) => string) =>
    Object.entries(links)
      .map(([link, addressOf]) => format(link, addressOf))
      .join("");
  const text = (first.read(MASTER_CONF) ?? "")
    .replace(
      /(name: (\w+)\n.*\n.*\n) {4}ring0_addr: .*\n/g,
      (_, head: string, name: string) =>
        head + each((link, addressOf) => `    ring${link}_addr: ${addressOf(world.node(name))}\n`),
    )
    .replace(
      / {2}interface \{[^}]*\}\n/,
      each((link) => `  interface {\n    linknumber: ${link}\n  }\n`),
    );
  first.write(MASTER_CONF, text);
  for (const node of world.nodes) node.sync();
}

/** A node's address on a second LAN, which only corosync uses. */
export const secondLanAddress = ({ id }: SimNode) => `10.10.10.${id}`;

const SHAPER_ROLLBACK = "tailmox-bandwidth-guard";

function cmap(node: SimNode, { isBlocked, rings }: Links): string {
  const text = node.read(LOCAL_CONF) ?? "";
  const nodes = parseCorosyncConf(text)?.nodes ?? [];
  const keys = new Map<string, string | number>([["stats.srp.operational_entered", rings]]);
  for (const { id } of node.ring) keys.set(`runtime.members.${id}.status`, "joined");
  for (const [index, { id, name, links }] of nodes.entries()) {
    for (const [link, address] of links) {
      keys.set(`nodelist.node.${index}.ring${link}_addr`, address);
      if (name === node.name) continue;
      const isUp = node.hasLinkTo(node.world.node(name)) && !isBlocked(address, link);
      keys.set(`stats.knet.node${id}.link${link}.connected`, Number(isUp));
      keys.set(`stats.knet.node${id}.link${link}.mtu`, 1_100);
    }
  }
  if (nodes[0]?.links.size === 1) {
    const link = firstLink(nodes);
    const settings = parseSettingsFile(text, LOCAL_CONF);
    const timers = totemTimers(settings, link === 0 ? nodes.length : 0);
    const totem = {
      token: timers.tokenMs,
      consensus: timers.consensusMs,
      token_retransmit: timers.retransmitMs,
      knet_mtu: settings.knet_mtu,
      [`interface.${link}.knet_ping_interval`]: timers.pingIntervalMs,
      [`interface.${link}.knet_ping_timeout`]: timers.pingTimeoutMs,
    };
    for (const [key, value] of Object.entries(totem)) keys.set(`runtime.config.totem.${key}`, value);
  } else if (nodes.length > 0) {
    const totem = parseSections(text)?.sections.find(({ name }) => name === "totem")?.keys;
    const further = firstLink(nodes) === 0 ? Math.max(0, nodes.length - 2) : 0;
    const token =
      Number(totem?.get("token") ?? 3000) + further * Number(totem?.get("token_coefficient") ?? 650);
    keys.set("runtime.config.totem.token", token);
  }
  return [...keys]
    .map(([key, value]) => `${key} (${typeof value === "number" ? "u32" : "str"}) = ${value}\n`)
    .join("");
}

function addresses(node: SimNode): string {
  const { address, lanAddress } = node;
  return JSON.stringify([
    { ifname: "vmbr0", addr_info: [{ local: lanAddress, prefixlen: 24 }] },
    { ifname: "eno2", addr_info: [{ local: secondLanAddress(node), prefixlen: 24 }] },
    { ifname: "tailscale0", addr_info: [{ local: address, prefixlen: 32 }] },
  ]);
}

/** The outline of src/links/tune/tune-guard.sh while there is quorum. guard-script.test.ts runs the real script. */
async function tuneRollback({ world, node, sleep, exec }: Call): Promise<string> {
  const unit = "/etc/systemd/system/tailmox-tune.service";
  const script = /^ExecStart=\S+ (\S+)$/m.exec(node.read(unit) ?? "")?.[1] ?? "";
  const [, id = "", within] = /^id=(\w+) .*within=(\d+)/m.exec(node.read(script) ?? "") ?? [];
  const saved = (name: string) => node.read(`${dirname(script)}/${name}.conf`);
  const deadline = world.seconds + Number(within);
  const isDone = () =>
    node.read("/etc/pve/tailmox-tune.json")?.includes(`"id": "${id}"`) ||
    node.read(MASTER_CONF) === saved("back");
  while (!node.canWrite || !(isDone() || world.seconds >= deadline)) await sleep(2_000);
  if (!isDone() && node.read(MASTER_CONF) === saved("new")) node.write(MASTER_CONF, saved("back"));
  await exec(["systemctl", "disable", "tailmox-tune.service"]);
  node.write(unit, undefined);
  return "";
}

/** The root qdisc of a node's tailscale0, by its handle. */
export const qdisc = () => ({ handle: "0:" });

export const programs: Record<string, Program> = {
  "guard.sh": tuneRollback,
  "bandwidth.sh"({ node, args: [action] }) {
    node.remember(qdisc).handle = action === "start" ? "7a11:" : "0:";
    return "";
  },
  tc({ node, args }) {
    if (args.includes("del")) node.remember(qdisc).handle = "0:";
    return JSON.stringify([{ kind: "htb", handle: node.remember(qdisc).handle, root: true }]);
  },
  async xargs({ args, input, exec }) {
    const command = args.slice(args.indexOf("{}") + 1, -1);
    if (command[0] !== "ping") return "";
    const outputs = input.split("\n").map((address) => exec([...command, address]).catch(() => ""));
    return (await Promise.all(outputs)).join("");
  },
  pvesh({ node, args: [verb, path, flag, value] }) {
    if (verb !== "set" || path !== "/cluster/options") return undefined;
    node.write("/etc/pve/datacenter.cfg", flag === "--migration" ? `migration: ${value}\n` : "");
    return "";
  },
};
