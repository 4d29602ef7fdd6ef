/** Makes this host a node, with everything that follows a join. `tailmox up` and `tailmox setup` share it. */

import { awayIn } from "../cluster/planned-absence.ts";
import type { Reader } from "../host/host.ts";
import { ownHost } from "../host/local.ts";
import { measureAfterJoin } from "../links/bandwidth/after-join.ts";
import { PEER_WAIT_MS } from "../links/discovery/find.ts";
import { type Passwords, parsePasswords } from "../links/discovery/passwords.ts";
import type { Mesh } from "../links/forecast/mesh.ts";
import { checkTimeouts, timeoutsStep } from "../links/tune/after-join.ts";
import { moveOntoTailnet } from "../membership/lan/onto-tailnet.ts";
import { siteAdvice } from "../membership/up/site.ts";
import type { UpOptions, UpUi } from "../membership/up/types.ts";
import { type UpResult, up } from "../membership/up/up.ts";
import type { ClusterStatus } from "../pve/types.ts";
import { applyAfterJoin } from "../settings/change.ts";
import { readLanState } from "../state/records/lan-move.ts";
import { keepTriedKernel } from "../upgrade/index.ts";
import { VERSION } from "../version.ts";
import type { Given } from "./command.ts";
import { readSecretFile } from "./flags.ts";
import { type CommandContext, openOwnCluster } from "./run.ts";
import { makeScreen } from "./screen.ts";
import { formatFlags, type upFlags } from "./up-flags.ts";

type UpFlags = Given<typeof upFlags>;

interface Secrets extends Pick<UpOptions, "admin"> {
  readonly authKey: string | undefined;
  readonly passwords: Passwords;
}

/** Throws E_SECRET or E_PASSWORD_FILE. */
export async function readPasswords({
  passwordFile,
  join,
}: Pick<UpFlags, "passwordFile" | "join">): Promise<Passwords> {
  return parsePasswords(
    passwordFile === undefined ? "" : await readSecretFile(passwordFile, "--password-file"),
    join,
  );
}

export function upOptions(flags: UpFlags, secrets: Secrets) {
  return {
    ...flags,
    ...secrets,
    version: VERSION,
    acceptRisks: flags.acceptRisk,
    loginTimeoutMs: flags.loginTimeout,
    // Other hosts may be starting right now. With --create, the wait is only for the network map to arrive.
    peerWaitMs: flags.create ? 3_000 : PEER_WAIT_MS,
    waitMs: flags.wait,
    joinTimeoutMs: flags.joinTimeout,
  };
}

interface Joined {
  /** The `result` of `tailmox up --json`. */
  readonly result: UpResult & { readonly timers?: object };
  /** The sentences for the end of the run. */
  readonly advice: Readonly<Record<"sites" | "timeouts" | "bandwidth", readonly string[]>>;
  /** The cluster was moved from its LAN to the tailnet. */
  readonly isMoved: boolean;
}

export async function upHere(
  context: CommandContext,
  flags: UpFlags,
  secrets: Secrets,
  hooks: Pick<UpUi, "beforeJoin" | "offersStartLater"> = {},
): Promise<Joined> {
  const { host, progress, gate, journal, ask } = context;
  const here = await ownHost(gate, journal);
  const options = upOptions(flags, secrets);
  // After the reboot that `setup` has made, the owner may continue with `up`.
  if (!flags.dryRun) await keepTriedKernel(host, progress);
  const isOnLan = !flags.staging && flags.join === undefined && (await readLanState(here, here.name));
  const moved = isOnLan && (await moveOntoTailnet(here, { ...options, flags: formatFlags(flags) }, context));
  if (moved && !moved.isDone) {
    const { node, facts } = moved.own;
    const about = { node: node.name, pve: node.pve.version, host: facts };
    const result: UpResult = { ...about, outcome: "dry run", changed: true, peers: [] };
    return { result, advice: { sites: [], timeouts: [], bandwidth: [] }, isMoved: false };
  }
  // `up` may rename this host, so its name is read again each time.
  const fits = async (member: Reader, mesh: Mesh) =>
    timeoutsStep(await openOwnCluster(context), member, mesh, {
      journal,
      progress: makeScreen(process.stderr),
    });
  const { mesh, ...end } = await up(host, options, { progress, ask, journal, fitTimers: fits, ...hooks });
  const ownCluster = await openOwnCluster(context);
  const result: UpResult = moved ? { ...end, outcome: "changed", changed: true } : end;
  const cluster = tunableCluster(result);
  const timers =
    cluster && (await checkTimeouts(ownCluster, { mesh, node: result.node, status: cluster }, context));
  const bandwidth =
    cluster && result.outcome === "joined"
      ? await measureAfterJoin(ownCluster, { node: result.node, status: cluster }, context)
      : [];
  if (result.cluster && (result.changed || flags.web) && !flags.dryRun && !flags.staging)
    await applyAfterJoin(ownCluster, context);
  const sites = result.cluster && result.changed ? await siteAdvice(ownCluster.here) : [];
  return {
    result: { ...result, ...(timers && { timers: { outcome: timers.outcome, changes: timers.changes } }) },
    advice: { sites, timeouts: timers?.lines ?? [], bandwidth },
    isMoved: Boolean(moved),
  };
}

/**
 * Returns the cluster if its timeouts can be checked, which needs several nodes and none of them offline on purpose.
 */
function tunableCluster({ outcome, cluster }: UpResult): ClusterStatus | undefined {
  if (outcome === "dry run" || outcome === "staged" || !cluster) return undefined;
  return cluster.members.length > 1 && awayIn(cluster).length === 0 ? cluster : undefined;
}
