import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Argv, Host, Reader, Writer } from "../host/host.ts";
import { type Failure, poll, runOrThrow } from "../host/run.ts";
import { ask, PROXMOX_MS } from "./ask.ts";
import { parseCorosyncConf } from "./corosync/conf.ts";
import { MASTER_CONF } from "./corosync/files.ts";
import { type PvecmStatus, parsePvecmStatus } from "./quorum.ts";
import { sameName } from "./types.ts";

/** Returns undefined if corosync is not running. Throws E_COMMAND_TIMEOUT, because a late answer is not a lost quorum. */
export async function readPvecmStatus(reader: Reader): Promise<PvecmStatus | undefined> {
  return parsePvecmStatus((await ask(reader, ["pvecm", "status"])).stdout);
}

/** Makes corosync expect this many votes, which gives a minority quorum. The caller must rule out a split brain. */
export async function expectVotes(writer: Writer, votes: number, failure: Failure): Promise<void> {
  await runOrThrow(writer, ["pvecm", "expected", String(votes)], failure, { timeoutMs: PROXMOX_MS });
}

/** Replaces the node's certificate, and merges its SSH keys into the cluster's files. */
export async function renewCertificate(writer: Writer, failure: Failure): Promise<void> {
  await runOrThrow(writer, ["pvecm", "updatecerts", "--force"], failure, { timeoutMs: PROXMOX_MS });
}

/** Creates the node's directory and its certificate if they are missing. The caller checks the result. */
export async function createMissingCertificate(writer: Writer): Promise<void> {
  await writer.run(["pvecm", "updatecerts"], { timeoutMs: PROXMOX_MS });
}

/** The command that creates a cluster. The caller runs it in a unit, so that it survives a lost connection. */
export function createCommand(clusterName: string, address: string, nodeid: number): Argv {
  return ["pvecm", "create", clusterName, "--link0", `address=${address}`, "--nodeid", `${nodeid}`];
}

/** The command that joins this host, at `address`, to the cluster of the node at `through`. It also runs in a unit. */
export function joinCommand(join: {
  readonly through: string;
  readonly address: string;
  readonly nodeid: number | undefined;
  readonly force: boolean;
}): Argv {
  return [
    "pvecm",
    ...["add", join.through, "--link0", `address=${join.address}`],
    ...(join.nodeid === undefined ? [] : ["--nodeid", `${join.nodeid}`]),
    ...(join.force ? ["--force", "1"] : []),
    ...["--use_ssh", "1"],
  ];
}

/** How far `pvecm add` got, and what it said. */
export interface JoinOutput {
  /** The last line of success was printed: the only sign that counts, since pvecm exits 0 on failure too. */
  readonly added: boolean;
  /** True once the member was asked to add this node: from here on the cluster may list it. */
  readonly requested: boolean;
  /** True once this host is a member with a quorum: only certificates and keys are left to be made. */
  readonly quorate: boolean;
  /** What it is doing, for people. */
  readonly stage: string;
  /** The reasons that it gave for a refusal. */
  readonly complaints: readonly string[];
}

/** Reads what `pvecm add` printed so far. Source: docs/facts/proxmox.md#join-refusals. */
export function readJoinOutput(stdout: string, stderr = ""): JoinOutput {
  const lines = stdout.split("\n").map((line) => line.trim());
  const has = (mark: string) => lines.some((line) => line.includes(mark));
  const reached = STAGES.filter(([mark]) => has(mark)).at(-1);
  const complaints = [
    ...lines.filter((line) => /^[*!] /.test(line)).map((line) => line.slice(2)),
    ...lines.flatMap((line) => line.match(/^An error occurred on the cluster node: (.*)$/)?.[1] ?? []),
    // Over ssh the member's own words come as they are.
    ...lines.filter((line) => /^[^*!A].*(?: error: |can't |cannot |Permission denied)/.test(line)),
    ...stderr.split("\n").filter((line) => line.trim() !== ""),
  ];
  return {
    added: lines.some((line) => /^successfully added node '.*' to cluster\.$/.test(line)),
    requested: has("Request addition of this node") || has("copy corosync auth key"),
    quorate: has("waiting for quorum...OK"),
    stage: reached?.[1] ?? "starting",
    complaints,
  };
}

/** Marks in the output, in their order, and what goes on after each. */
const STAGES: readonly (readonly [string, string])[] = [
  ["Establishing API connection", "logging in"],
  ["Login succeeded", "checking the cluster's version"],
  ["Request addition of this node", "asking to be added"],
  ["Join request OK", "fetching the cluster's configuration"],
  ["copy corosync auth key", "fetching the cluster's configuration"],
  ["stopping pve-cluster service", "fetching the cluster's configuration"],
  ["waiting for quorum...", "waiting for quorum"],
  ["waiting for quorum...OK", "creating certificates"],
];

/** A node by name and address, as the cluster lists it. */
interface ListedNode {
  readonly name: string;
  /** On link 0. */
  readonly address: string;
}

/**
 * Removes a node that is off or separated from the cluster's configuration, as root on `member`. pvecm knows nodes only
 * by name, and two hosts may have the same: so it removes only an entry with this address on link 0. A member that is
 * alone with 1 of 2 votes has to expect one vote first: without quorum nothing can be written, and no other member
 * could decide otherwise. Throws E_DELNODE. Source: docs/facts/proxmox.md#removing-a-node.
 */
export async function removeNode(member: Host, node: ListedNode): Promise<void> {
  const change = { what: `pvecm delnode ${node.name}`, undo: `tailmox up on ${node.name}` };
  await member.change(change, async (writer) => {
    if ((await listedAs(writer, node)) === undefined) return;
    const status = await readPvecmStatus(writer);
    if (status && !status.quorate) await expectOne(writer, status, node.name);
    let words = "";
    // pmxcfs notices a new quorum within some seconds.
    const gone = await poll(20_000, 1_000, async () => {
      const name = await listedAs(writer, node);
      if (name === undefined) return true;
      const result = await writer.run(["pvecm", "delnode", name], { timeoutMs: PROXMOX_MS });
      words = lastLines(result.stderr);
      return result.exitCode === 0 ? true : undefined;
    });
    if (!gone) throw failed(member.name, node.name, words);
  });
}

/** The node's name as the cluster writes it; undefined when it is not listed. Throws E_DELNODE where that is another host. */
async function listedAs(writer: Writer, { name, address }: ListedNode): Promise<string | undefined> {
  const conf = parseCorosyncConf((await writer.text(MASTER_CONF)) ?? "");
  if (!conf) throw failed(writer.name, name, "its node list cannot be read");
  const entry = conf.nodes.find((node) => sameName(node.name, name));
  const link0 = entry?.links.get(0);
  if (!entry || link0 === address) return entry?.name;
  throw new UserError("E_DELNODE", `${writer.name} lists a different host as ${name}; nothing was removed`, {
    likely: `that node has the address ${link0}, not ${address}: two hosts have the same name`,
    fix: "rename the host that is not in the cluster: https://pve.proxmox.com/wiki/Renaming_a_PVE_node",
  });
}

/**
 * Only where two are listed and this member is the one that is online: it must never happen on both sides of a split.
 */
async function expectOne(writer: Writer, status: PvecmStatus, node: string): Promise<void> {
  if (status.expectedVotes !== 2 || status.totalVotes !== 1) {
    throw failed(writer.name, node, `only ${status.totalVotes} of ${status.expectedVotes} votes`);
  }
  await expectVotes(writer, 1, (_command, _likely, { stderr }) => failed(writer.name, node, stderr.trim()));
}

function failed(member: string, node: string, words: string): UserError {
  const quorum = /no quorum|Permission denied|not ready/.test(words);
  return new UserError("E_DELNODE", `${member} could not remove ${node} from the cluster: ${words}`, {
    likely: quorum ? `${member} has no quorum on its own` : "see the message above",
    fix: `on ${member}, run pvecm expected 1 (only if it has no quorum), then pvecm delnode ${node}`,
  });
}
