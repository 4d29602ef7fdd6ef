import { z } from "zod";
import { UserError } from "../../errors.ts";
import { type Argv, READ_PVE, type Reader, type Writer } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import type { PveChange, PveFiles } from "../../membership/import/merge.ts";
import changePveScript from "./change-pve.pl" with { type: "text" };

/** What a host has in /etc/pve of its own, below that folder; a name that ends with a slash is a folder of files. */
function ownPaths(node: string): string[] {
  return [
    ...["datacenter.cfg", "domains.cfg", "jobs.cfg", "notifications.cfg", "replication.cfg", "status.cfg"],
    ...["storage.cfg", "user.cfg", "ha/resources.cfg", "virtual-guest/cpu-models.conf", "vzdump.cron"],
    ...["priv/shadow.cfg", "priv/token.cfg", "priv/tfa.cfg", "priv/*/"],
    ...["firewall/", "mapping/", "sdn/", "sdn/firewall/"],
    ...["qemu-server/", "lxc/", "config", "host.fw", "pveproxy-ssl.pem", "pveproxy-ssl.key"].map(
      (name) => `nodes/${node}/${name}`,
    ),
  ];
}

/** Throws E_COMMAND_FAILED. */
export async function readPve(reader: Reader, node: string, root = "/etc/pve"): Promise<PveFiles> {
  const { exitCode, stdout, stderr } = await reader.run([...READ_PVE, root, ...ownPaths(node)], {
    timeoutMs: 30_000,
  });
  if (exitCode !== 0) throw unreadable(reader.name, stderr);
  return new Map(
    stdout.split("\n").flatMap((line): [string, string][] => {
      const [, hex, path] = /^([0-9a-f]*) ([\w./@:+[\]-]+)$/.exec(line) ?? [];
      return path === undefined ? [] : [[path, Buffer.from(hex ?? "", "hex").toString("latin1")]];
    }),
  );
}

/** The numbers of all guests that a host or a cluster knows, with the node that has them. */
export async function readGuestNumbers(reader: Reader): Promise<ReadonlyMap<string, string>> {
  const homes = parseGuestNumbers((await reader.text("/etc/pve/.vmlist")) ?? "");
  if (!homes) throw unreadable(reader.name, "/etc/pve/.vmlist is missing");
  return homes;
}

export function parseGuestNumbers(text: string): ReadonlyMap<string, string> | undefined {
  const list = vmlistJson.safeParse(parseJson(text)).data;
  return list && new Map(Object.entries(list.ids).map(([id, { node }]) => [id, node]));
}

/** pmxcfs leaves `ids` out where there are no guests (docs/facts/proxmox.md#cluster-file-system). */
const vmlistJson = z.object({
  version: z.int(),
  ids: z.record(z.string().regex(/^\d+$/), z.object({ node: z.string() })).default({}),
});

/**
 * Replaces files where they still are as they were read, under the locks that Proxmox's own tools take; a new one only
 * where there is none, which is how pmxcfs refuses a guest's number that is taken. One group after the other, eight files
 * at the same time: each costs some round trips between the members. Reads lines on standard input: how many bytes follow
 * (sshd ends the input of a host that loses its power, and that long after), then the path, its lock, the text as it was
 * and as it shall be, in hexadecimal digits behind an "x", or "-" for none.
 */
const CHANGE_PVE = ["perl", "-e", changePveScript] as const satisfies Argv;

/**
 * Changes files of /etc/pve, in groups, one after the other; gives in words what could not be changed. The first group
 * with a failure is the last one, unless it `goesOn`.
 */
export async function changePve(
  writer: Writer,
  groups: readonly (readonly PveChange[])[],
  { goesOn = false, root = "/etc/pve" } = {},
): Promise<string[]> {
  const hex = (text: string | undefined) =>
    text === undefined ? "-" : `x${Buffer.from(text, "latin1").toString("hex")}`;
  const lines = groups
    .map((group) =>
      group.map(({ path, was, is }) => `${path} ${lockOf(path)} ${hex(was)} ${hex(is)}\n`).join(""),
    )
    .join("\n");
  const { exitCode, stdout, stderr } = await writer.run([...CHANGE_PVE, root, goesOn ? "1" : ""], {
    input: `${Buffer.byteLength(lines)}\n${lines}`,
    timeoutMs: 300_000,
  });
  if (exitCode === 0) return [];
  const said = stdout.split("\n").filter(Boolean);
  return said.length > 0 ? said : [stderr.trim() || `${writer.name} did not respond`];
}

/** The name under priv/lock/ by which Proxmox's tools keep each other from a file. */
function lockOf(path: string): string {
  if (path === "firewall/cluster.fw") return "firewall-cluster";
  if (path.startsWith("sdn/")) return "domain-sdn";
  const isShared = /\.(cfg|conf)$|^tailmox-/.test(path) && !path.startsWith("nodes/");
  return isShared ? `file-${path.replace(/[./]/g, "_")}` : "-";
}

function unreadable(name: string, why: string): UserError {
  return new UserError("E_COMMAND_FAILED", `could not read the configuration of ${name}`, {
    likely: why.trim() || "no error message was printed",
    fix: `on ${name}, check /etc/pve and systemctl status pve-cluster`,
  });
}
