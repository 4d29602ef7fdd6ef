import { randomBytes } from "node:crypto";
import { UserError } from "../errors.ts";
import type { Argv, Host, Reader, Writer } from "../host/host.ts";
import { poll } from "../host/run.ts";
import { PROXMOX_MS } from "../pve/ask.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { type Guest, lanAddresses } from "./guest.ts";
import { type RecordedDevice, type TestbedHost, type TestVm, updateMark, withDevice } from "./vms.ts";

/** What a clone shares with its template until it gets its own. */
export interface Identity {
  readonly hostname: string;
  readonly machineId: string;
  readonly hostKey: string;
  readonly addresses: readonly string[];
  /** Nodes that its own /etc/pve knows; one, itself. */
  readonly nodes: readonly string[];
}

/**
 * Makes a clone a separate host: Tailscale's state, machine id, ssh host keys, host name, /etc/hosts, its folder in
 * /etc/pve; and lets root of this host in by key. The keys of root stay: a template's clones may log in to each other.
 * Effective with the next boot. Source: docs/facts/proxmox.md#virtual-machines.
 */
export async function giveIdentity(inside: Host, name: string, rootKey: string): Promise<void> {
  const old = (await inside.run(["uname", "-n"])).stdout.trim().split(".")[0] ?? "";
  const hosts = (await inside.text("/etc/hosts")) ?? "";
  const [address] = lanAddresses((await inside.run(["ip", "-json", "address", "show"])).stdout);
  // The copy that is there before /etc/pve is.
  if ((await inside.text("/etc/corosync/corosync.conf")) !== undefined) throw isClustered(name);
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
    await must(writer, ["hostname", name]);
    await renameNode(writer, name);
    await letIn(writer, rootKey);
    await must(writer, ["sync"]);
  });
}

/** Names, keys and addresses of a host, read inside it. */
export async function readIdentity(inside: Host): Promise<Identity> {
  const [uname, machineId, hostKey, addresses, nodes] = await Promise.all([
    inside.run(["uname", "-n"]),
    inside.text("/etc/machine-id"),
    inside.text("/etc/ssh/ssh_host_ed25519_key.pub"),
    inside.run(["ip", "-json", "address", "show"]),
    inside.list("/etc/pve/nodes"),
  ]);
  return {
    hostname: uname.stdout.trim(),
    machineId: machineId?.trim() ?? "",
    hostKey: hostKey?.split(" ")[1] ?? "",
    addresses: lanAddresses(addresses.stdout),
    nodes,
  };
}

/** What these hosts wrongly share, as sentences; empty when they are separate hosts. Pure. */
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
      // An internal bridge may have the same address in all of them: each needs one more.
      ...twin("the same address", (other) =>
        own.addresses.every((address) => other.addresses.includes(address)),
      ),
    ];
  });
}

/** Not by `tailscale logout`: that would log the template's own device out. */
async function forgetTailnet(writer: Writer): Promise<void> {
  if ((await writer.list("/var/lib")).includes("tailscale")) {
    await writer.run(["systemctl", "stop", "tailscaled"], { timeoutMs: 60_000 });
    await must(writer, ["rm", "-rf", "/var/lib/tailscale"]);
  }
}

async function newHostKeys(writer: Writer): Promise<void> {
  await must(writer, ["find", "/etc/ssh", "-name", "ssh_host_*", "-delete"]);
  await must(writer, ["ssh-keygen", "-A"]);
}

/** Random and not by systemd-machine-id-setup, which may take what the hypervisor says; form: machine-id(5). */
async function newMachineId(writer: Writer): Promise<void> {
  await writer.write("/etc/machine-id", `${randomBytes(16).toString("hex")}\n`, 0o444);
  if ((await writer.list("/var/lib/dbus")).includes("machine-id")) {
    await must(writer, ["ln", "-sf", "/etc/machine-id", "/var/lib/dbus/machine-id"]);
  }
}

/** Proxmox keeps a folder by the host's name; the template's would look like a lost member. */
async function renameNode(writer: Writer, name: string): Promise<void> {
  await must(writer, ["systemctl", "restart", "pve-cluster"], 120_000);
  // pmxcfs may need a moment until it can be written to; the folder is made with its certificates
  // (docs/facts/proxmox.md#certificates).
  const nodes = await poll(60_000, 1_000, async () => {
    await writer.run(["pvecm", "updatecerts"], { timeoutMs: PROXMOX_MS });
    const now = await writer.list("/etc/pve/nodes");
    return now.includes(name) ? now : undefined;
  });
  if (!nodes) throw failed(writer.name, ["pvecm", "updatecerts"], `no /etc/pve/nodes/${name}`);
  for (const node of nodes.filter((other) => other !== name)) {
    const guests = await Promise.all(
      ["qemu-server", "lxc"].map((kind) => writer.list(`/etc/pve/nodes/${node}/${kind}`)),
    );
    if (guests.flat().length > 0) throw hasGuests(node);
    await must(writer, ["rm", "-rf", `/etc/pve/nodes/${node}`]);
  }
}

/** Lets a key of root in. Added at the end and not by a new file: on Proxmox this one is a link into /etc/pve. */
export async function letIn(writer: Writer, rootKey: string): Promise<void> {
  const keys = await writer.text("/root/.ssh/authorized_keys");
  if (keys?.includes(rootKey)) return;
  await must(writer, ["install", "-d", "-m", "700", "/root/.ssh"]);
  const gap = keys === undefined || keys === "" || keys.endsWith("\n") ? "" : "\n";
  const argv = ["tee", "-a", "/root/.ssh/authorized_keys"] as const;
  const { exitCode, stderr } = await writer.run(argv, { input: `${gap}${rootKey}\n`, timeoutMs: 20_000 });
  if (exitCode !== 0) throw failed(writer.name, argv, stderr);
}

async function must(writer: Writer, argv: Argv, timeoutMs = 30_000): Promise<void> {
  const { exitCode, stderr } = await writer.run(argv, { timeoutMs });
  if (exitCode !== 0) throw failed(writer.name, argv, stderr);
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
 * The text of /etc/hosts for a host that gets another name: the old one, alone or qualified, is replaced in its
 * place. If it was missing, a line with the address is added: without one pmxcfs does not start
 * (docs/facts/proxmox.md#name-and-address).
 */
export function renameInHosts(text: string, old: string, name: string, address: string | undefined): string {
  let found = false;
  const lines = text.split("\n").map((line) => {
    const [entry = "", ...comment] = line.split("#");
    const words = entry.split(/(\s+)/);
    const host = words[0] ?? "";
    const renamed = words.map((word, index) => {
      if (index === 0 || (word !== old && !word.startsWith(`${old}.`))) return word;
      return `${name}${word.slice(old.length)}`;
    });
    if (renamed.includes(name) && !host.startsWith("127.") && host !== "::1") {
      found = true;
      // The template's address is not the clone's, where it comes by DHCP.
      if (address !== undefined && /^\d/.test(host)) renamed[0] = address;
    }
    return [renamed.join(""), ...comment].join("#");
  });
  if (found || address === undefined) return lines.join("\n");
  const body = lines.join("\n");
  return `${body}${body === "" || body.endsWith("\n") ? "" : "\n"}${address} ${name}\n`;
}

/** The VM's device in its tailnet; undefined when it is in none. Throws E_TAILSCALE_DOWN where that cannot be read. */
export async function readDevice(inside: Reader): Promise<RecordedDevice | undefined> {
  const facts = await readTailnet(inside);
  if (facts.kind !== "answers") return undefined;
  const { id, address } = facts.status.self;
  if (id === "" || address === undefined) return undefined;
  return { id, address, server: facts.prefs.loginServer };
}

/**
 * Notes the VM's tailnet device in its mark, so that it can be deleted there later. Not before the VM is a separate
 * host: a new clone still shows its template's device.
 */
export async function noteDevice(hypervisor: TestbedHost, { vm, inside }: Guest): Promise<TestVm> {
  if (vm.mark.stage !== "named" && vm.mark.stage !== "ready") return vm;
  const device = await readDevice(inside).catch(() => undefined);
  return device ? updateMark(hypervisor, vm, (mark) => withDevice(mark, device)) : vm;
}
