import type { Host, Reader } from "../../host/host.ts";
import { concurrently } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { inTailnetRange, isPrivate } from "../../ip.ts";
import { untilWritable } from "../../pve/files/probes.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import {
  admits,
  CLUSTER_FIREWALL,
  hostFirewallPath,
  parseFirewall,
  replacesLocalNetwork,
  restricts,
  withHostRules,
  withoutHostRules,
} from "../../pve/firewall.ts";
import { readOwnLan } from "../own-lan.ts";

// The Proxmox firewall admits the network to which a node's name resolves, so a node whose name resolves to its tailnet
// address loses its LAN (docs/dev/facts/proxmox.md#firewall). One rule in the node's own host.fw gives it back. The
// cluster-wide set "management" is not used, because many sites have the same address range.

const MARK = "# tailmox: management from the LAN";

/** Proxmox writes a rule back in exactly this form. The comment repeats the network, which reveals an edited source. */
function lanRule(network: string): string {
  return `IN ACCEPT -source ${network} -p tcp -dport 22,3128,5900:5999,8006 -log nolog ${MARK} ${network}`;
}

function isUnedited(line: string): boolean {
  return line === lanRule(line.slice(line.lastIndexOf(" ") + 1));
}

/** The addresses of the networks that tailmox's rule admits. They still name the LAN after /etc/hosts was rewritten. */
export function admittedLans(host: string): string[] {
  return host.split("\n").flatMap((line) => (isUnedited(line) && /([\d.]+)\/\d+$/.exec(line)?.[1]) || []);
}

/** What has to happen to a node's host.fw, so that its LAN can reach it whenever the firewall is enabled. */
export type LanAccess =
  | { readonly kind: "settled" }
  /** `text` is the new host.fw. If no rule is wanted, it only loses the one for a former LAN. */
  | {
      readonly kind: "outdated";
      readonly network: string;
      readonly text: string;
      readonly isWanted: boolean;
      readonly hasMoved: boolean;
    }
  /** The datacenter restricts access. A node's rules come first, so tailmox's rule would override that. */
  | { readonly kind: "restricted"; readonly network: string }
  /** The restriction is newer than the rule. Only the owner can say which of them is meant. */
  | { readonly kind: "overriding"; readonly network: string };

/** `clusters` holds the texts of cluster.fw whose rules will apply, the cluster's own first. */
export function lanAccessOf(
  network: string | undefined,
  clusters: readonly string[],
  host: string,
): LanAccess {
  // An owner who has disabled or edited the rule has decided who gets in.
  const isTakenOver = host.split("\n").some((line) => line.includes(MARK) && !isUnedited(line));
  if (network === undefined || isTakenOver) return SETTLED;
  const bare = withoutHostRules(host, isUnedited);
  const cluster = parseFirewall(clusters[0] ?? "");
  const isWanted = isOwnNetwork(network) && !admits({ cluster, host: parseFirewall(bare) }, network);
  if (host.split("\n").includes(lanRule(network))) {
    // The alias restricts nothing if it names this LAN.
    const overrides = replacesLocalNetwork(cluster) ? isWanted : restricts(cluster, network);
    return overrides && cluster.enabled ? { kind: "overriding", network } : SETTLED;
  }
  if (isWanted && clusters.some((text) => restricts(parseFirewall(text), network)))
    return { kind: "restricted", network };
  const text = isWanted ? withHostRules(bare, [lanRule(network)]) : bare;
  return text === host ? SETTLED : { kind: "outdated", network, text, isWanted, hasMoved: bare !== host };
}

const SETTLED = { kind: "settled" } as const;

/** The neighbours in a public network, or behind a provider's NAT, are usually the provider's other customers. */
export function isOwnNetwork(network: string): boolean {
  const [address = ""] = network.split("/");
  return isPrivate(address) && !inTailnetRange(address);
}

/** Plans the rule for `host`. In a join, `member` is a node of the cluster whose settings will apply. */
export async function planLanRule(host: Reader, node: string, member: Reader = host): Promise<Step[]> {
  const [own = "", ...clusters] = await Promise.all([
    readPveFile(host, hostFirewallPath(node)),
    ...[...new Set([member, host])].map(async (from) => (await readPveFile(from, CLUSTER_FIREWALL)) ?? ""),
  ]);
  const lan = await readOwnLan(host, node, undefined, admittedLans(own));
  const access = lanAccessOf(lan?.network, clusters, own);
  if (access.kind !== "outdated") return [];
  const { network } = access;
  const step: Step = {
    name: "firewall rule",
    title: access.isWanted
      ? `add a firewall rule that keeps SSH and the web interface of ${node} open to ${network}`
      : `remove the firewall rule for the former LAN of ${node}`,
    ...(access.isWanted && {
      plainTitle: `keep SSH and the web interface open to ${network} in the firewall`,
    }),
    why: "whenever the Proxmox firewall is enabled, it admits only the network of the node's address",
    usually: "usually under 1 s",
    do: (there) =>
      editRules(there, node, (text) => {
        const now = lanAccessOf(network, clusters, text);
        return now.kind === "outdated" ? now.text : text;
      }),
  };
  return [step];
}

/** Plans the rules of several nodes of a cluster as one step. */
export async function planLanRules(nodes: readonly { name: string; host: Host }[]): Promise<Step[]> {
  const planned = await concurrently(nodes, async ({ name, host }) =>
    (await planLanRule(host, name)).map((step) => ({ name, host, step })),
  );
  const all = planned.flat();
  const [first] = all;
  if (!first) return [];
  const step: Step = {
    ...first.step,
    title: `on ${all.map(({ name }) => name).join(", ")}: add a firewall rule that keeps SSH and the web interface open to the node's LAN`,
    do: async (_, onProgress) => {
      await concurrently(all, ({ host, step }) => step.do(host, onProgress));
      return "added";
    },
  };
  return [step];
}

/** The step must come after the node's name resolves to its LAN again. A rule that its owner has edited stays. */
export async function planLanRuleRemoval(host: Reader, node: string): Promise<Step[]> {
  const isOurs = (line: string) => isUnedited(line.replace(/^\|/, ""));
  if (!(await host.text(hostFirewallPath(node)))?.split("\n").some(isOurs)) return [];
  const step: Step = {
    name: "firewall rule",
    title: `remove tailmox's rule for the LAN from the firewall of ${node}`,
    usually: "usually 2 s",
    do: async (there) => {
      // A running pve-firewall keeps the first network that it has found, which may be that of a former LAN.
      await there.change({ what: "reload pve-firewall", undo: "nothing" }, async (writer) => {
        await writer.run(["systemctl", "try-reload-or-restart", "pve-firewall"], { timeoutMs: 60_000 });
        // pve-cluster has just been restarted.
        await untilWritable(writer);
      });
      return editRules(there, node, (text) => withoutHostRules(text, isOurs));
    },
  };
  return [step];
}

export async function editRules(host: Host, node: string, edit: (text: string) => string): Promise<string> {
  const path = hostFirewallPath(node);
  const undo = `edit the rules under ${node} > Firewall`;
  await host.change({ what: `edit ${path}`, undo }, (writer) =>
    // Proxmox also deletes the file when nothing is left in it.
    updatePveFile(writer, path, (text) => edit(text ?? "") || undefined),
  );
  return `${path} updated`;
}

/** The command with which an administrator admits these addresses, all of one family, to a single node. */
export function admitCommand(node: string, sources: readonly string[]): string {
  return (
    `pvesh create /nodes/${node}/firewall/rules --type in --action ACCEPT --proto tcp --dport 22,8006 ` +
    `--source ${sources.join(",")} --enable 1`
  );
}
