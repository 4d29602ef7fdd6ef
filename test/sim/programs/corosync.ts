import { corosyncStart, LOCAL_CONF } from "../node.ts";
import { Exit, type Program, type SimNode } from "../world.ts";

/* corosync's tools, `pvecm`, and the view into pmxcfs (docs/dev/facts/corosync.md#votes, docs/dev/facts/proxmox.md#cluster-status). */

function quorumStatus(node: SimNode): string {
  const { present, expected, device } = node.votes;
  const flags = device ? `${present > node.ringVotes ? "A,V" : "A,NV"},NMW ` : "";
  const rows = node.ring.map(
    (one) =>
      `0x${one.id.toString(16).padStart(8, "0")}          ${node.db.votesOf([one.name])}    ${flags}${one.address}${one === node ? " (local)" : ""}`,
  );
  const lines = [
    `Ring ID:          ${node.ring[0]?.id}.${node.ring.length}`,
    `Quorate:          ${node.isQuorate ? "Yes" : "No"}`,
    `Expected votes:   ${expected}`,
    `Total votes:      ${present}`,
    `Quorum:           ${Math.floor(expected / 2) + 1}`,
    ...rows,
    ...(device ? [`0x00000000          ${present - node.ringVotes}            Qdevice`] : []),
  ];
  return `${lines.join("\n")}\n`;
}

function printStatus(node: SimNode): string {
  if (node.stopped.has("corosync")) throw new Exit("Cannot initialize CMAP service", 2);
  if (node.isQuorate) return quorumStatus(node);
  throw new Exit("", 2, quorumStatus(node));
}

function setExpected(node: SimNode, votes: number): string {
  const { present, device } = node.votes;
  if (votes < node.ringVotes || (votes < present && !device))
    throw new Exit("Unable to set expected votes: CS_ERR_INVALID_PARAM");
  // While a QDevice is configured, corosync keeps expecting its vote.
  for (const member of node.ring) member.expectedVotes = Math.max(votes, device ? 2 : 1);
  return "";
}

function linkStatistics(node: SimNode): string {
  const others = node.world.nodes.filter((one) => one !== node && node.db.nodeNames.includes(one.name));
  const link = /ring(\d)_addr/.exec(node.read("/etc/corosync/corosync.conf") ?? "")?.[1];
  const rows = others.flatMap((one) =>
    Object.entries({ connected: Number(node.hasLinkTo(one)), mtu: 1_100, down_count: 1 }).map(
      ([key, value]) => `stats.knet.node${one.id}.link${link}.${key} (u32) = ${value}\n`,
    ),
  );
  return rows.join("");
}

/** A reload does not change these keys (docs/dev/facts/corosync.md#keys-and-limits). */
function totemAtStart(node: SimNode): string {
  if (node.stopped.has("corosync")) return "";
  const conf = node.remember(corosyncStart).conf ?? node.read(LOCAL_CONF) ?? "";
  return [...conf.matchAll(/^\s*(cluster_name|netmtu): (\S+)$/gm)]
    .map(([, key, value]) => `totem.${key} (str) = ${value}\n`)
    .join("");
}

export const programs: Record<string, Program> = {
  "corosync-quorumtool": ({ node, args: [flag, votes] }) =>
    flag === "-e" ? setExpected(node, Number(votes)) : printStatus(node),
  pvecm: ({ node, args: [verb, votes] }) =>
    verb === "expected" ? setExpected(node, Number(votes)) : undefined,
  "corosync-cmapctl"({ node, args }) {
    if (args[0] === "-m") return linkStatistics(node);
    if (args[0] === "totem.") return totemAtStart(node);
    if (args[0] === "runtime.")
      return node.ring.map(({ id }) => `runtime.members.${id}.status (str) = joined\n`).join("");
    if (args[0] !== "-s" || args[1] !== "quorum.device.votes") return undefined;
    node.ignoresQdevice = args[3] === "0";
    // corosync counts the node list again.
    for (const member of node.ring) member.expectedVotes = undefined;
    return "";
  },
  "corosync-cpgtool"({ node }) {
    const members = node.ring
      .map(({ id, address }) => `\t\t      1000\t         ${id} (${address})\n`)
      .join("");
    return `pve_kvstore_v1\\x00\n${members}pve_dcdb_v1\\x00\n${members}`;
  },
  "pve-database.sh"({ node, args }) {
    const { db } = node;
    if (args[2] === "copy") node.write(args[3] ?? "", db.image);
    if (args[2] !== "ask") return "";
    const row = (path: string, digest: string) => ({
      path,
      digest,
      version: db.version,
      writer: 0,
      mtime: 0,
      type: 8,
    });
    const files = [...db.files].map(([path, text]) => ({
      ...row(path.slice("/etc/pve/".length), String(Bun.hash(text))),
      version: 1,
    }));
    return JSON.stringify([row("", ""), ...files]);
  },
};
