import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { advised } from "../host/advised.ts";
import type { Argv, Host, Writer } from "../host/host.ts";
import { type Failure, runOrThrow, waitFor } from "../host/run.ts";
import { unix } from "../host/unix-text.ts";
import { PROXMOX_MS } from "./ask.ts";
import { linkAddress, parseCorosyncConf } from "./corosync/conf.ts";
import { MASTER_CONF } from "./corosync/files.ts";
import { askQuorum } from "./corosync/runtime.ts";
import { primaryOf, type QuorumStatus } from "./quorum.ts";
import { sameName } from "./types.ts";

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
  /** The number of the cluster's link. */
  readonly link: number;
  readonly nodeid: number | undefined;
  readonly force: boolean;
}): Argv {
  return [
    "pvecm",
    ...["add", join.through, `--link${join.link}`, `address=${join.address}`],
    ...(join.nodeid === undefined ? [] : ["--nodeid", `${join.nodeid}`]),
    ...(join.force ? ["--force", "1"] : []),
    ...["--use_ssh", "1"],
  ];
}

/** The progress of `pvecm add`, according to its output. */
interface JoinOutput {
  /** Whether the final success line was printed. Only that counts, because pvecm also exits with 0 after a failure. */
  readonly added: boolean;

  /** Whether this host has become a quorate node. Only certificates and keys remain to be created then. */
  readonly quorate: boolean;
  /** What it is doing now, as a progress message. */
  readonly stage: string;
  /** The reasons that it gave for a refusal. */
  readonly complaints: readonly string[];
}

/** Parses what `pvecm add` has printed so far (docs/dev/facts/proxmox.md#join-refusals). */
export function readJoinOutput(stdout: string, stderr = ""): JoinOutput {
  const lines = stdout.split("\n").map((line) => line.trim());
  const has = (mark: string) => lines.some((line) => line.includes(mark));
  const reached = STAGES.filter(([mark]) => has(mark)).at(-1);
  const complaints = [
    ...lines.filter((line) => /^[*!] /.test(line)).map((line) => line.slice(2)),
    ...lines.flatMap((line) => line.match(unix(/^An error occurred on the cluster node: (.*)$/))?.[1] ?? []),
    // Over SSH, the other node's errors arrive without a prefix.
    ...lines.filter((line) => unix(/^[^*!A].*(?: error: |can't |cannot |Permission denied)/).test(line)),
    ...stderr.split("\n").filter((line) => line.trim() !== ""),
  ];
  return {
    added: lines.some((line) => unix(/^successfully added node '.*' to cluster\.$/).test(line)),

    quorate: has("waiting for quorum...OK"),
    stage: reached?.[1] ?? "starting",
    complaints,
  };
}

/** Markers in the order in which they are printed, each with the stage that follows it. */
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

/** A node as the cluster lists it. */
interface ListedNode {
  readonly name: string;
  /** The address on the first link. */
  readonly address: string;
}

/**
 * Removes an offline or separated node from the cluster's configuration. pvecm identifies nodes by name, and two hosts
 * can have the same one, so only an entry with this address is removed. The last of two nodes first has to expect a
 * single vote, because nothing can be written without quorum. Throws E_DELNODE (docs/dev/facts/proxmox.md#removing-a-node).
 */
export async function removeNode(remainingNode: Host, node: ListedNode): Promise<void> {
  const change = { what: `pvecm delnode ${node.name}`, undo: `tailmox up on ${node.name}` };
  await remainingNode.change(change, async (writer) => {
    if ((await listedAs(writer, node)) === undefined) return;
    const status = await askQuorum(writer);
    if (status && !status.quorate) await expectOne(writer, status, node.name);
    let lastError = "";
    // pmxcfs takes a few seconds to notice a new quorum.
    const gone = await waitFor(20_000, 1_000, async () => {
      const name = await listedAs(writer, node);
      if (name === undefined) return true;
      const result = await writer.run(["pvecm", "delnode", name], { timeoutMs: PROXMOX_MS });
      lastError = lastLines(result.stderr);
      return result.exitCode === 0;
    });
    if (!gone) throw failed(remainingNode.name, node.name, lastError);
  });
}

/**
 * Returns the name as the cluster spells it, or undefined if it is not listed. Throws E_DELNODE if the entry belongs to
 * another host.
 */
async function listedAs(writer: Writer, { name, address }: ListedNode): Promise<string | undefined> {
  const conf = parseCorosyncConf((await writer.text(MASTER_CONF)) ?? "");
  if (!conf) throw failed(writer.name, name, "its node list cannot be read");
  const entry = conf.nodes.find((node) => sameName(node.name, name));
  const link0 = linkAddress(entry);
  if (!entry || link0 === address) return entry?.name;
  throw new UserError("E_DELNODE", `${writer.name} lists a different host as ${name}; nothing was removed`, {
    likely: `that node has the address ${link0}, not ${address}: two hosts have the same name`,
    fix: `on the host that is not in the cluster, run ${advised("up")} again, which offers to rename it`,
  });
}

/** Forces quorum only in a cluster of two voters, where the node that goes is the only other partition. */
async function expectOne(writer: Writer, status: QuorumStatus, node: string): Promise<void> {
  const conf = parseCorosyncConf((await writer.text(MASTER_CONF)) ?? "");
  const ofPair = conf && primaryOf(conf.nodes, conf.qdevice) ? 3 : 2;
  if (status.expectedVotes !== ofPair || status.totalVotes !== 1) {
    throw failed(writer.name, node, `only ${status.totalVotes} of ${status.expectedVotes} votes`, true);
  }
  await expectVotes(writer, 1, (_command, _likely, { stderr }) => failed(writer.name, node, stderr.trim()));
}

function failed(remainingNode: string, node: string, lastError: string, lacksVotes = false): UserError {
  const quorum = lacksVotes || /no quorum|Permission denied|not ready/.test(lastError);
  return new UserError(
    "E_DELNODE",
    `${remainingNode} could not remove ${node} from the cluster: ${lastError}`,
    {
      likely: quorum ? `${remainingNode} has no quorum on its own` : "see the message above",
      fix: quorum
        ? `bring the other nodes and any QDevice back (tailmox doctor on ${remainingNode} shows what is missing), then run the same command again`
        : `on ${remainingNode}, run pvecm delnode ${node}, then run the same command again`,
    },
  );
}
