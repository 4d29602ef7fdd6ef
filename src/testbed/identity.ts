import { randomBytes } from "node:crypto";
import { UserError } from "../errors.ts";
import type { Argv, Host, Writer } from "../host/host.ts";
import { poll, type RunOptions, runOrThrow } from "../host/run.ts";
import { readNodeName } from "../pve/node.ts";
import { createMissingCertificate } from "../pve/pvecm.ts";
import { readLanAddresses } from "./guest.ts";

/** What a clone shares with its template until it gets its own. */
export interface Identity {
  readonly hostname: string;
  readonly machineId: string;
  readonly hostKey: string;
  readonly addresses: readonly string[];
  /** The nodes that its /etc/pve lists, which should be only itself. */
  readonly nodes: readonly string[];
}

/**
 * Makes a clone a distinct host from its next boot on. It replaces Tailscale's state, the machine ID, the SSH host
 * keys, the hostname, /etc/hosts and the node's directory in /etc/pve, and authorizes `rootKey`. Root's own keys stay,
 * because the clones of a template may log in to each other (docs/dev/facts/proxmox.md#virtual-machines).
 */
export async function giveIdentity(
  inside: Host,
  name: string,
  rootKey: string,
  bootMs: number,
): Promise<void> {
  const old = await readNodeName(inside);
  const hosts = (await inside.text("/etc/hosts")) ?? "";
  // This copy of corosync.conf exists even before /etc/pve is mounted.
  if ((await inside.text("/etc/corosync/corosync.conf")) !== undefined) throw isClustered(name);
  // The guest agent can respond before DHCP has finished, and /etc/hosts must not keep the template's address.
  const address = await poll(bootMs, 1_000, async () => (await readLanAddresses(inside))[0]);
  if (address === undefined) throw failed(name, ["ip", "address"], "it has received no IPv4 address by DHCP");
  const change = {
    what: `make ${name} a separate host`,
    undo: "tailmox testbed destroy (deletes the test VMs)",
  };
  await inside.change(change, async (writer) => {
    await forgetTailnet(writer);
    await newHostKeys(writer);
    await newMachineId(writer);
    await writer.write("/etc/hostname", `${name}\n`, 0o644);
    await writer.write("/etc/hosts", renameInHosts(hosts, old, name, address), 0o644);
    await runInVm(writer, ["hostname", name]);
    await renameNode(writer, name);
    await authorizeKey(writer, rootKey);
    await runInVm(writer, ["sync"]);
  });
}

export async function readIdentity(inside: Host): Promise<Identity> {
  const [uname, machineId, hostKey, addresses, nodes] = await Promise.all([
    inside.run(["uname", "-n"]),
    inside.text("/etc/machine-id"),
    inside.text("/etc/ssh/ssh_host_ed25519_key.pub"),
    readLanAddresses(inside),
    inside.list("/etc/pve/nodes"),
  ]);
  return {
    hostname: uname.stdout.trim(),
    machineId: machineId?.trim() ?? "",
    hostKey: hostKey?.split(" ")[1] ?? "",
    addresses,
    nodes,
  };
}

/** Describes everything that keeps these hosts from being distinct. The list is empty if they are. */
export function sharedIdentities(hosts: ReadonlyMap<string, Identity>): string[] {
  const all = [...hosts];
  return all.flatMap(([name, own], index) => {
    const earlier = all.slice(0, index);
    const twin = (what: string, same: (other: Identity) => boolean) =>
      earlier.filter(([, other]) => same(other)).map(([other]) => `${name} and ${other} have ${what}`);
    return [
      ...(own.hostname.split(".")[0] === name ? [] : [`${name} has the hostname "${own.hostname}"`]),
      ...(own.machineId === "" ? [`${name} has no machine ID`] : []),
      ...(own.nodes.length === 1 && own.nodes[0] === name
        ? []
        : [`/etc/pve on ${name} lists the nodes ${own.nodes.join(", ") || "(none)"}`]),
      ...twin("the same machine ID", (other) => other.machineId === own.machineId),
      ...twin("the same SSH host key", (other) => other.hostKey === own.hostKey),
      ...(own.addresses.length === 0 ? [`${name} has no address`] : []),
      // An internal bridge may have the same address in all of them, so it is enough that one address differs.
      ...twin("the same address", (other) =>
        own.addresses.every((address) => other.addresses.includes(address)),
      ),
    ];
  });
}

/** This does not use `tailscale logout`, which would log the template's own device out. */
async function forgetTailnet(writer: Writer): Promise<void> {
  if ((await writer.list("/var/lib")).includes("tailscale")) {
    await writer.run(["systemctl", "stop", "tailscaled"], { timeoutMs: 60_000 });
    await runInVm(writer, ["rm", "-rf", "/var/lib/tailscale"]);
  }
}

async function newHostKeys(writer: Writer): Promise<void> {
  await runInVm(writer, ["find", "/etc/ssh", "-name", "ssh_host_*", "-delete"]);
  await runInVm(writer, ["ssh-keygen", "-A"]);
}

/**
 * The ID is random, because systemd-machine-id-setup may derive it from the hypervisor. Its format is in machine-id(5).
 */
async function newMachineId(writer: Writer): Promise<void> {
  await writer.write("/etc/machine-id", `${randomBytes(16).toString("hex")}\n`, 0o444);
  if ((await writer.list("/var/lib/dbus")).includes("machine-id")) {
    await runInVm(writer, ["ln", "-sf", "/etc/machine-id", "/var/lib/dbus/machine-id"]);
  }
}

/** Proxmox keeps a directory for each hostname. The template's directory would look like a failed node. */
async function renameNode(writer: Writer, name: string): Promise<void> {
  await runInVm(writer, ["systemctl", "restart", "pve-cluster"], { timeoutMs: 120_000 });
  // pmxcfs may take a moment to become writable. Creating the certificates also creates the directory
  // (docs/dev/facts/proxmox.md#certificates).
  const nodes = await poll(60_000, 1_000, async () => {
    await createMissingCertificate(writer);
    const now = await writer.list("/etc/pve/nodes");
    return now.includes(name) ? now : undefined;
  });
  if (!nodes) throw failed(writer.name, ["pvecm", "updatecerts"], `no /etc/pve/nodes/${name}`);
  for (const node of nodes.filter((other) => other !== name)) {
    const guests = await Promise.all(
      ["qemu-server", "lxc"].map((kind) => writer.list(`/etc/pve/nodes/${node}/${kind}`)),
    );
    if (guests.flat().length > 0) throw hasGuests(node);
    await runInVm(writer, ["rm", "-rf", `/etc/pve/nodes/${node}`]);
  }
}

/** Authorizes a key for root. It appends instead of replacing the file, which on Proxmox is a link into /etc/pve. */
export async function authorizeKey(writer: Writer, rootKey: string): Promise<void> {
  const keys = await writer.text("/root/.ssh/authorized_keys");
  if (keys?.includes(rootKey)) return;
  await runInVm(writer, ["install", "-d", "-m", "700", "/root/.ssh"]);
  const gap = keys === undefined || keys === "" || keys.endsWith("\n") ? "" : "\n";
  await runInVm(writer, ["tee", "-a", "/root/.ssh/authorized_keys"], {
    input: `${gap}${rootKey}\n`,
    timeoutMs: 20_000,
  });
}

function runInVm(writer: Writer, argv: Argv, options: RunOptions = { timeoutMs: 30_000 }) {
  return runOrThrow(writer, argv, (_, __, { stderr }) => failed(writer.name, argv, stderr), options);
}

function failed(name: string, argv: readonly string[], stderr: string): UserError {
  return new UserError("E_TESTBED_IDENTITY", `${name} could not be given its own identity`, {
    likely: `${argv.join(" ")}: ${stderr.trim() || "no reason given"}`,
    fix: "check the template (see tailmox help testbed-template), then run tailmox testbed create again to resume",
  });
}

function isClustered(name: string): UserError {
  return new UserError("E_TESTBED_IDENTITY", `the template of ${name} belongs to a cluster`, {
    likely: "it joined a cluster before it became a template, and its clones would disrupt that cluster",
    fix: "use a template that was never in a cluster; see tailmox help testbed-template",
  });
}

function hasGuests(node: string): UserError {
  return new UserError("E_TESTBED_IDENTITY", `the template (node "${node}") contains guests`, {
    likely: "VMs or containers were created in it before it became a template",
    fix: "use a template that contains no guests; see tailmox help testbed-template",
  });
}

/**
 * Replaces a hostname, plain or qualified, in the text of /etc/hosts. If the name is missing, it adds a line with the
 * address, without which pmxcfs does not start (docs/dev/facts/proxmox.md#name-and-address).
 */
export function renameInHosts(text: string, old: string, name: string, address: string | undefined): string {
  let found = false;
  const lines = text.split("\n").map((line) => {
    const [entry = "", ...comment] = line.split("#");
    const fields = entry.split(/(\s+)/);
    const host = fields[0] ?? "";
    const renamed = fields.map((field, index) => {
      if (index === 0 || (field !== old && !field.startsWith(`${old}.`))) return field;
      return `${name}${field.slice(old.length)}`;
    });
    if (renamed.includes(name) && !host.startsWith("127.") && host !== "::1") {
      found = true;
      // With DHCP, the clone has a different address than its template.
      if (address !== undefined && /^\d/.test(host)) renamed[0] = address;
    }
    return [renamed.join(""), ...comment].join("#");
  });
  if (found || address === undefined) return lines.join("\n");
  const body = lines.join("\n");
  return `${body}${body === "" || body.endsWith("\n") ? "" : "\n"}${address} ${name}\n`;
}
