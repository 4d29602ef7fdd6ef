import { z } from "zod";
import { UserError } from "../errors.ts";
import { advised } from "../host/advised.ts";
import type { Reader } from "../host/host.ts";
import { line, parseJson } from "../host/json.ts";
import { isMissing } from "../host/run.ts";
import { unix } from "../host/unix-text.ts";
import { ask } from "./ask.ts";
import { readPmxcfsJournal } from "./pmxcfs.ts";

export interface LocalNode {
  readonly name: string;
  readonly pve: PveVersion;
  /** Debian's codename, which selects the package repository. */
  readonly codename: "bookworm" | "trixie";
}

/** Reads the host's name and versions. Throws E_NOT_PVE, E_PVE_VERSION or E_NODE_NAME if it cannot be clustered. */
export async function readLocalNode(reader: Reader): Promise<LocalNode> {
  const [version, name, osRelease] = await Promise.all([
    ask(reader, ["pveversion"]),
    readNodeName(reader),
    reader.text("/etc/os-release"),
  ]);
  const pve = parsePveVersion(version.stdout);
  if (isMissing(version) || !pve) throw notProxmox(isMissing(version) ? "" : version.stderr);
  const codename = unix(/^VERSION_CODENAME=(\w+)$/m).exec(osRelease ?? "")?.[1];

  const supported = CODENAMES[pve.major];
  if (supported === undefined || supported !== codename) throw otherVersion(pve, codename);
  if (!isNodeName(name)) throw badName(name);
  return { name, pve, codename: supported };
}

const CODENAMES: Readonly<Record<number, LocalNode["codename"]>> = { 8: "bookworm", 9: "trixie" };

/** Proxmox names a node after its hostname without the domain. */
export async function readNodeName(reader: Pick<Reader, "run">): Promise<string> {
  return (await reader.run(["uname", "-n"])).stdout.trim().split(".")[0] ?? "";
}

function notProxmox(stderr: string): UserError {
  return new UserError("E_NOT_PVE", "this is not a Proxmox VE host", {
    likely: stderr.trim().split("\n")[0] || "the pveversion command is missing",
    fix: "run tailmox on a host with Proxmox VE 8 or 9",
  });
}

function otherVersion(pve: PveVersion, codename: string | undefined): UserError {
  return new UserError(
    "E_PVE_VERSION",
    `Proxmox VE ${pve.version} on Debian ${codename ?? "?"} is not supported`,
    {
      likely: "tailmox supports Proxmox VE 8 on Debian bookworm and Proxmox VE 9 on Debian trixie",
      fix: "upgrade Proxmox VE, or look for a newer tailmox",
    },
  );
}

function badName(name: string): UserError {
  return new UserError("E_NODE_NAME", `"${name}" cannot be a node name in a cluster`, {
    likely:
      "Proxmox allows only letters, digits and hyphens, and a node cannot be renamed once it is in a cluster",
    fix: `run hostname NAME with a valid name, and then at once ${advised("up")} --rename NAME, which does the rest`,
  });
}

interface PveVersion {
  readonly major: number;
  /** The full version, such as 9.1.2. */
  readonly version: string;
}

/** Parses the output of `pveversion`, or returns undefined for any other text (docs/dev/facts/proxmox.md#versions). */
export function parsePveVersion(text: string): PveVersion | undefined {
  const match = unix(/^pve-manager\/((\d+)\.[\d.-]+)\/[0-9a-f]{8,64}\b/m).exec(text);
  return match ? { version: match[1] ?? "", major: Number(match[2]) } : undefined;
}

/** Whether Proxmox accepts this as a node name. It preserves upper case (docs/dev/facts/proxmox.md#name-and-address). */
export function isNodeName(name: string): boolean {
  return /^[a-zA-Z0-9]([a-zA-Z0-9-]*[a-zA-Z0-9])?$/.test(name);
}

/** Asks Proxmox on this host for another node's version. Returns undefined if there is no answer in time. */
export async function readNodeVersion(
  reader: Reader,
  node: string,
  timeoutMs = 10_000,
): Promise<string | undefined> {
  const argv = ["pvesh", "get", `/nodes/${node}/version`, "--output-format", "json"] as const;
  const { stdout } = await reader.run(argv, { timeoutMs });
  return z.object({ version: line }).safeParse(parseJson(stdout)).data?.version;
}

/**
 * Returns the paths that an earlier cluster has left on a standalone host. They make pvecm refuse a join
 * (docs/dev/facts/proxmox.md#join-refusals, docs/dev/facts/proxmox.md#leaving-a-cluster).
 */
export async function readLeftovers(reader: Reader, node: string): Promise<string[]> {
  const [files, nodes] = await Promise.all([readCorosyncFiles(reader), reader.list("/etc/pve/nodes")]);
  return [...files, ...nodes.filter((name) => name !== node).map((name) => `/etc/pve/nodes/${name}`)];
}

/** The paths of corosync's key and node list, as far as they exist. */
export async function readCorosyncFiles(reader: Reader): Promise<string[]> {
  return (await reader.list("/etc/corosync"))
    .filter((name) => name === "authkey" || name === "corosync.conf")
    .map((name) => `/etc/corosync/${name}`);
}

/**
 * Returns the address to which pmxcfs resolved its own name at its last start, or undefined if its log does not say. It
 * keeps that address until it is restarted, even if /etc/hosts changes (docs/dev/facts/proxmox.md#versions).
 */
export async function readPublishedAddress(reader: Reader, node: string): Promise<string | undefined> {
  return parsePublishedAddress(await readPmxcfsJournal(reader), node);
}

/** Only the last start counts, so the result is undefined if that start found no address. */
export function parsePublishedAddress(journal: string, node: string): string | undefined {
  const starts = journal.matchAll(
    /(?:resolved|Unable to resolve) node name '([^']+)' to (?:'([^']+)'|a non-loopback)/g,
  );
  return [...starts].filter(([, name]) => name === node).at(-1)?.[2];
}
