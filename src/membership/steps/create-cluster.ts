import { messageOf, UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { runInUnit } from "../../host/unit.ts";
import { FIRST_ID } from "../../links/forecast/ring.ts";
import { FOUNDERS_SETTINGS, settingsEdit, tuneTexts } from "../../links/forecast/timers.ts";
import { publishConf } from "../../links/tune/publish.ts";
import { MASTER_CONF } from "../../links/tune/tune-guard.ts";
import { withClusterLock } from "../../pve/lock.ts";
import { forgetCreated, noteCreated, readCreated, readMembership } from "../../pve/membership.ts";
import { gaveUp, readGivenUp } from "../../pve/pmxcfs.ts";
import { syncDisk, untilProxmoxAnswers } from "../../pve/publish-address.ts";
import type { ClusterStatus, Membership } from "../../pve/types.ts";

const WHY_TIMEOUTS =
  "the default timeouts assume a LAN; over the internet, even slight packet loss makes nodes drop out";

interface CreateSpec {
  readonly node: string;
  readonly clusterName: string;
  readonly address: string;
  /** Looks once more whether another host has a cluster; throws then, and nothing is created. */
  readonly assertStillFirst: () => Promise<void>;
}

/**
 * A new cluster of one, its link 0 on the tailnet address. Under its join lock until it has its timers: a host that
 * joined in between would start with an older corosync.conf, and its corosync would end. Source:
 * docs/facts/proxmox.md#create, docs/facts/proxmox.md#a-failed-join.
 */
export function createCluster(spec: CreateSpec): Step {
  const { node, clusterName, address } = spec;
  return {
    name: "create",
    title: `create the cluster "${clusterName}" (link0 ${address}, node ID ${FIRST_ID}) with corosync timeouts for a WAN`,
    why: WHY_TIMEOUTS,
    usually: "usually 5 s",
    check: async (host) => isQuorateIn(await readMembership(host), clusterName),
    do: (host, doing) => {
      const holder = { name: node, address, work: "is creating this cluster" };
      return withClusterLock(host, holder, { waitMs: 30_000, doing }, () => create(host, spec, doing));
    },
  };
}

async function create(
  host: Host,
  { node, clusterName, address, assertStillFirst }: CreateSpec,
  doing: (words: string) => void,
): Promise<string> {
  await untilProxmoxAnswers(host);
  await assertStillFirst();
  const output = await host.change(
    { what: `pvecm create ${clusterName}`, undo: "tailmox help recovery" },
    async (writer) => {
      // Before, so that a run cut off here knows its own work again.
      await noteCreated(writer, {
        cluster: clusterName,
        by: "tailmox up",
        at: new Date(clock.now()).toISOString(),
      });
      const output = await runInUnit(writer, pvecmCreate(clusterName, address), {
        unit: `tailmox-create-${process.pid}`,
        timeoutMs: 60_000,
      });
      await syncDisk(writer);
      return output;
    },
  );
  doing("waiting for quorum");
  // pvecm exits 0 on failure too: only what stands afterwards counts.
  const end = await poll(30_000, 500, () => placeAfterCreate(host, clusterName));
  const done = end?.kind === "member";
  const timers = done ? await setFoundersTimers(host) : "";
  await host.change({ what: "flush the changes to disk", undo: "nothing" }, async (writer) => {
    // pvecm makes its key first. Left behind, it would stop the next run as a file of an earlier cluster.
    if (end?.kind === "standalone") await writer.remove(AUTHKEY);
    if (!done) await forgetCreated(writer);
    await syncDisk(writer);
  });
  // Such a cluster is quorate, and of no use.
  if (await readGivenUp(host, done ? FIRST_ID : undefined)) throw gaveUp("E_CREATE_FAILED", node);
  if (done) return `"${clusterName}" is quorate, 1 of 1 votes${timers}`;
  throw failed(clusterName, `${output.stdout}\n${output.stderr}`);
}

function pvecmCreate(clusterName: string, address: string): Argv {
  return ["pvecm", "create", clusterName, "--link0", `address=${address}`, "--nodeid", `${FIRST_ID}`];
}

/** Standalone as before, or quorate in the new cluster; undefined while it is neither. */
async function placeAfterCreate(host: Host, clusterName: string): Promise<Membership | undefined> {
  // While pmxcfs restarts /etc/pve is away: that is no answer yet.
  const place = await readMembership(host).catch(() => undefined);
  return place && (place.kind === "standalone" || isQuorateIn(place, clusterName)) ? place : undefined;
}

function isQuorateIn(place: Membership, clusterName: string): boolean {
  return place.kind === "member" && place.cluster.name === clusterName && place.cluster.quorate;
}

function failed(clusterName: string, output: string): UserError {
  const words = lastLines(output, 4);
  return new UserError("E_CREATE_FAILED", `the cluster "${clusterName}" was not created, or has no quorum`, {
    likely: words || "pvecm printed nothing",
    fix: "check journalctl -u corosync -u pve-cluster; to start over, see tailmox help recovery",
  });
}

/**
 * A new key for a cluster of one whose own was lost: `pvecm create` does not bring it to the disk, and after a power
 * cut the file is empty and corosync does not start (seen in the lab). Nobody else has the old one.
 */
export function foundersKey(cluster: ClusterStatus): Step {
  return {
    name: "corosync key",
    title: "generate a new corosync key, because a power failure left the key file empty",
    why: "corosync cannot start without a key, and no other node depends on the old one",
    usually: "usually 5 s",
    check: async (host) => !(await lacksKey(host, cluster)),
    do: async (host, doing) => {
      await host.change({ what: `write ${AUTHKEY}`, undo: "nothing" }, async (writer) => {
        await writer.run(["corosync-keygen"], { timeoutMs: 30_000 });
        await syncDisk(writer);
        await writer.run(["systemctl", "reset-failed", "corosync"]);
        await writer.run(["systemctl", "restart", "corosync"], { timeoutMs: 90_000 });
      });
      doing("waiting for quorum");
      const quorate = await poll(30_000, 500, async () => {
        const place = await readMembership(host).catch(() => undefined);
        return place?.kind === "member" && place.cluster.quorate ? true : undefined;
      });
      if (quorate) return "generated; the cluster is quorate";
      throw new UserError(
        "E_CREATE_FAILED",
        "corosync has a new key, but the cluster has no quorum after 30 s",
        {
          likely: "corosync fails to start for another reason",
          fix: "check journalctl -u corosync -u pve-cluster; to start over, see tailmox help recovery",
        },
      );
    },
  };
}

/** Whether `up` made this cluster of one, and its key did not reach the disk. */
async function lacksKey(reader: Reader, cluster: ClusterStatus): Promise<boolean> {
  if (!(await isOwnFoundation(reader, cluster))) return false;
  const { stdout } = await reader.run(["stat", "--dereference", "--format=%s", AUTHKEY]);
  return stdout.trim() === "0";
}

async function isOwnFoundation(reader: Reader, { name, members }: ClusterStatus): Promise<boolean> {
  return members.length === 1 && (await readCreated(reader))?.cluster === name;
}

const AUTHKEY = "/etc/corosync/authkey";

/** How long what stands in the way is tried again, in ms: the lock of corosync.conf, and anything else. */
interface CreateTimeouts {
  readonly lockMs: number;
  readonly restMs: number;
}

/** /etc/pve takes a moment longer than corosync until it may be written. */
const REST_MS = 20_000;
/** A lock whose holder is gone ends after 120 s (src/links/tune/publish.ts). */
const LOCK_MS = 150_000;

interface FoundersTimersSpec {
  readonly name: string;
  readonly address: string;
  readonly waitMs: number;
  readonly cluster: ClusterStatus;
}

/** What a run that was cut off after `pvecm create` left to do. */
export function foundersTimers(
  { name, address, waitMs, cluster }: FoundersTimersSpec,
  patience: CreateTimeouts = { lockMs: LOCK_MS, restMs: REST_MS },
): Step {
  return {
    name: "corosync timeouts",
    title: "set corosync timeouts for a WAN, which an earlier run did not complete",
    why: WHY_TIMEOUTS,
    usually: "usually 1 s; 2 min if a power failure left corosync.conf locked",
    check: async (host) => !(await lacksTimers(host, cluster)),
    do: (host, doing) => {
      const holder = { name, address, work: "is setting the corosync timeouts" };
      return withClusterLock(host, holder, { waitMs, doing }, async () => {
        const trouble = await publishPatiently(host, patience, doing);
        if (trouble !== undefined) throw trouble;
        return "set";
      });
    },
  };
}

/** Whether `up` made this cluster of one and was cut off before it gave it timers. */
async function lacksTimers(reader: Reader, cluster: ClusterStatus): Promise<boolean> {
  return (await isOwnFoundation(reader, cluster)) && (await hasProxmoxTimers(reader));
}

/** Under the join lock. No reason to call a cluster failed: what went wrong, in words, or nothing. */
async function setFoundersTimers(host: Host): Promise<string> {
  const trouble = await publishPatiently(host, { lockMs: REST_MS, restMs: REST_MS }, () => undefined);
  if (trouble === undefined) return "";
  return `, but still has the default corosync timeouts (${messageOf(trouble)})`;
}

/** Gives what stood in the way last, when the time for that is over. */
async function publishPatiently(
  host: Host,
  { lockMs, restMs }: CreateTimeouts,
  doing: (words: string) => void,
): Promise<unknown> {
  const begun = clock.monotonic();
  for (;;) {
    const trouble = await publishFoundersTimers(host).then(
      () => undefined,
      (error: unknown) => error,
    );
    const isLock = trouble instanceof UserError && trouble.code === "E_TUNE_UNDERWAY";
    if (trouble === undefined || clock.monotonic() - begun >= (isLock ? lockMs : restMs)) return trouble;
    if (isLock) doing("waiting for the lock on corosync.conf; a stale lock expires after 2 min");
    await clock.sleep(1_000);
  }
}

async function publishFoundersTimers(host: Host): Promise<void> {
  const old = (await host.text(MASTER_CONF)) ?? "";
  const { texts } = tuneTexts(old, settingsEdit(FOUNDERS_SETTINGS));
  await publishConf(host, old, texts.new, {
    what: "corosync timeouts for a WAN",
    undo: "tailmox tune --to pve-9",
  });
}

/** Proxmox writes a coefficient at most, never a token (docs/facts/proxmox.md#create). */
async function hasProxmoxTimers(reader: Pick<Reader, "text">): Promise<boolean> {
  const text = await reader.text(MASTER_CONF);
  return text !== undefined && !/^\s*token:/m.test(text);
}
