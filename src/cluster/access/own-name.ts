import { UserError } from "../../errors.ts";
import type { Reader, Writer } from "../../host/host.ts";
import { joinResults, type Step } from "../../host/step.ts";
import { runTransient } from "../../host/transient.ts";
import { unix } from "../../host/unix-text.ts";
import { inTailnetRange } from "../../ip.ts";
import { linkAddress } from "../../pve/corosync/conf.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import { readLocalNode } from "../../pve/node.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { type HostsEntry, namesOfAll, resolveIn } from "../hosts-file.ts";
import { distributeNames } from "./hosts-steps.ts";

/** The entries that belong in a host's /etc/hosts. */
interface OwnName {
  readonly self: HostsEntry;
  readonly members: readonly { readonly name: string; readonly link0: string }[];
  /** Whether pve-cluster is running, because it started before the entry was lost. */
  readonly runs: boolean;
}

/**
 * Restores the host's own entry in /etc/hosts, and starts pve-cluster, which cannot start without it
 * (docs/dev/facts/proxmox.md#name-and-address).
 */
export function ownNameBack({ self, members, runs }: OwnName): Step {
  const { name, address } = self;
  return {
    name: "hostname",
    title: `point ${name} to ${address} in /etc/hosts${runs ? "" : ", and start pve-cluster"}`,
    usually: "usually 5-10 s",
    check: async (host) => (await hasOwnName(host, name)) && (await isMounted(host)),
    do: async (host, onProgress) => {
      await distributeNames(host, () => namesOfAll(self, members));
      if (await isMounted(host)) return `${name} resolves to ${address}`;
      const published = await publishAddress({ node: name, address, renewCertificate: false }).do(
        host,
        onProgress,
      );
      const others = await host.change(
        { what: "start the services that failed without /etc/pve", undo: "-" },
        startFailed,
      );
      return others.length === 0 ? published : joinResults(published, `starting ${others.join(", ")}`);
    },
  };
}

/**
 * Starts the Proxmox services that failed at a boot without /etc/pve, and returns their names. pve-guests, which starts
 * the guests and later shuts them down cleanly, refuses a manual start, so a transient unit pulls them all in. This
 * does not wait for them, because guests can take minutes.
 */
async function startFailed(writer: Writer): Promise<string[]> {
  const list = ["systemctl", "list-units", "--failed", "--plain", "--no-legend", "pve*.service"] as const;
  const { stdout } = await writer.run(list, { timeoutMs: 20_000 });
  const units = [...stdout.matchAll(unix(/^[ \t]*(\S+)\.service\b/gm))].flatMap(([, unit]) => unit ?? []);
  if (units.length === 0) return [];
  await writer.run(["systemctl", "reset-failed", ...units], { timeoutMs: 20_000 });
  const wants = units.map((unit) => `${unit}.service`).join(" ");
  await runTransient(writer, ["true"], { properties: [`Wants=${wants}`], timeoutMs: 60_000 });
  return units;
}

/**
 * Returns the missing entries if pve-cluster is down because the host's name does not resolve. Throws E_PVE_DOWN if the
 * host's address cannot be determined.
 */
export async function readLostName(host: Reader): Promise<OwnName | undefined> {
  if (await isMounted(host)) return undefined;
  const { name } = await readLocalNode(host);
  if (await hasOwnName(host, name)) return undefined;
  const nodes = await readNodeList(host);
  const members = nodes.map((node) => ({ name: node.name, link0: linkAddress(node) }));
  const tailnet = await readTailnet(host);
  const status = tailnet.kind === "answers" ? tailnet.status.self : undefined;
  const listed = members.find((member) => member.name === name)?.link0 ?? "";
  const address = inTailnetRange(listed) ? listed : status?.address;
  if (address !== undefined) {
    return { self: { name, address, dnsName: status?.dnsName ?? "" }, members, runs: false };
  }
  throw new UserError("E_PVE_DOWN", `/etc/hosts on ${name} has no address for ${name}`, {
    likely: "another program overwrote the file; pve-cluster cannot start without that entry",
    fix: `on ${name}, add the line "ADDRESS ${name}" to /etc/hosts, then run: systemctl restart pve-cluster`,
  });
}

async function hasOwnName(host: Reader, name: string): Promise<boolean> {
  return resolveIn((await host.text("/etc/hosts")) ?? "", name).length > 0;
}

async function isMounted(host: Reader): Promise<boolean> {
  return (await host.text("/etc/pve/.members").catch(() => undefined)) !== undefined;
}
