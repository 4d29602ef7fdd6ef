import { bytesOf } from "../../../src/host/bytes.ts";
import { MASTER_CONF } from "../database.ts";
import { AUTHKEY } from "../node.ts";
import { type Call, Exit, type Program, type SimNode } from "../world.ts";

/* What `tailmox remove`, `tailmox leave` and `tailmox qdevice remove` run (docs/dev/facts/proxmox.md#removing-a-node). */

function deleteNode(node: SimNode, name: string): string {
  const conf = node.read(MASTER_CONF) ?? "";
  const entry = new RegExp(` *node \\{[^}]*name: ${name}\\n[^}]*\\}\\n`);
  if (!entry.test(conf)) throw new Exit(`Node/IP: ${name} is not a known host of the cluster.`, 255);
  const next = (_: string, version: string) => `config_version: ${Number(version) + 1}`;
  node.write(MASTER_CONF, conf.replace(entry, "").replace(/config_version: (\d+)/, next));
  // corosync counts the node list again.
  for (const one of node.ring) one.expectedVotes = undefined;
  node.world.networkChanged();
  return "";
}

/** Creates the keys that are missing. Each has a text of its own. */
function updateCertificates(node: SimNode): string {
  for (const name of ["pve-root-ca.pem", "priv/authkey.key", `nodes/${node.name}/pve-ssl.pem`]) {
    const path = `/etc/pve/${name}`;
    node.write(path, node.read(path) ?? `key ${node.world.nextSerial()}`);
  }
  return "";
}

/** `flock LOCK sed -i -e EXPRESSION... FILE`, with the expressions that append a line or delete lines. */
function editKeys({ node, args }: Call): string | undefined {
  if (args[1] !== "sed") return undefined;
  const path = args.at(-1) ?? "";
  let lines = (node.read(path) ?? "").split("\n").filter(Boolean);
  for (const expression of args.filter((_, index) => args[index - 1] === "-e")) {
    const pattern = /^\\?(.)(.*)\1d$/.exec(expression)?.[2] ?? "";
    if (expression.startsWith("$a ")) lines.push(expression.slice("$a ".length));
    else lines = lines.filter((line) => !new RegExp(pattern).test(line));
  }
  node.write(path, lines.map((line) => `${line}\n`).join(""));
  return "";
}

export const overrides: Record<string, Program> = { flock: editKeys };

export const programs: Record<string, Program> = {
  pvecm({ node, args: [verb, name = ""] }) {
    if (verb === "updatecerts") return updateCertificates(node);
    return verb === "delnode" ? deleteNode(node, name) : undefined;
  },
  pvesh: ({ args: [verb, path] }) => (verb === "get" && path === "/version" ? "{}" : undefined),
  base64({ node, args: [, path] }) {
    const key = path === AUTHKEY ? node.read(path) : undefined;
    return key === undefined ? undefined : btoa(key);
  },
  pidwait: () => "",
  /** A reload makes the nodes use the keys in their files. */
  "corosync-cfgtool"({ world, args: [option] }) {
    if (option !== "-R") return undefined;
    world.networkChanged();
    return "";
  },
  "read-pve.pl"({ node, args: [root = "", ...wanted] }) {
    const isWanted = (path: string) =>
      wanted.some((one) => (one.endsWith("/") ? path.startsWith(one) : path === one));
    const paths = node
      .find(root)
      .map((path) => path.slice(root.length + 1))
      .filter(isWanted);
    return paths
      .map((path) => `${Buffer.from(bytesOf(node.read(`${root}/${path}`) ?? "")).toString("hex")} ${path}\n`)
      .join("");
  },
  "corosync-cmapctl"({ node, args: [prefix] }) {
    if (prefix !== "quorum.device.") return undefined;
    const host = /host: (\S+)/.exec(node.read("/etc/corosync/corosync.conf") ?? "")?.[1];
    return host ? `quorum.device.net.host (str) = ${host}\n` : "";
  },
  // The archive and the digests of a configuration backup are not simulated.
  tar: () => "",
  find: () => "",
};
