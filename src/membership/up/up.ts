/**
 * `tailmox up` runs these phases, and starts them again if another host has changed the cluster in the meantime:
 *
 * 1. check-host.ts finishes what an interrupted run left behind, and inspects this host.
 * 2. tailscale.ts logs in to the tailnet, with a plan of its own.
 * 3. web.ts chooses the access mode of the web interface.
 * 4. peers.ts queries the other hosts.
 * 5. new-name.ts tells this host from a peer of the same name. If the host needs a new name, the later phases see it
 *    under that name, and start again after the rename.
 * 6. create-or-join.ts waits for this host's turn, and decides whether to create, join, stay or refuse.
 * 7. forecast.ts forecasts the cluster's stability.
 * 8. obstacles.ts reports everything that stands in the way at once.
 * 9. plan.ts combines the remaining work into one plan, which is then confirmed and applied.
 * 10. verify.ts reads the state again, because an exit status alone never counts as success.
 *
 * A host that is in no cluster yet has no `Cluster`, so the phases call the functions of src/pve/ with a plain `Host`.
 */

import type { Finding } from "../../cluster/peers.ts";
import { combined, detailsOf, obstacleOf, throwAll, UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { applySteps, type Plan, type Step } from "../../host/step.ts";
import { agreed } from "../../host/ui.ts";
import type { Beacon, Mesh } from "../../links/index.ts";
import type { ClusterStatus, Membership } from "../../pve/types.ts";
import type { StartMode } from "../../state/settings/keys.ts";
import { planRename } from "../rename/rename.ts";
import { type CheckedHost, checkHost, openLocalRisks } from "./check-host.ts";
import { checkForOtherCluster, clearOwnEntry, decideWhatToDo } from "./create-or-join.ts";
import { assertNotRed, forecastResult, previewOnce } from "./forecast.ts";
import { isCoveredBy, resolveHostname, webAfterRename, withRename } from "./new-name.ts";
import { unlessObstructed } from "./obstacles.ts";
import { answerPeers, discoverPeers, joinShell } from "./peers.ts";
import { planAll } from "./plan.ts";
import type { OfferedService } from "./service.ts";
import { joinTailnet } from "./tailscale.ts";
import type { HostFacts, KnownPeer, UpContext, UpOptions, UpUi } from "./types.ts";
import { verify } from "./verify.ts";
import {
  followCluster,
  planWeb,
  rememberDefault,
  rememberWeb,
  showWeb,
  type Web,
  type WebPlan,
} from "./web.ts";

/** The `result` of `tailmox up --json`. */
export interface UpResult {
  readonly node: string;
  readonly pve: string;
  readonly host: HostFacts;
  /** "staged" means that --staging ended the run before any peer was contacted. */
  readonly outcome: "nothing to do" | "changed" | "created" | "joined" | "dry run" | "staged";
  /** Whether the run changed anything, or in a dry run, whether it would. */
  readonly changed: boolean;
  /** Absent if a dry run ended before the host was in the tailnet. */
  readonly tailnet?: { readonly address: string; readonly dnsName: string; readonly version: string };
  readonly web?: Web;
  readonly service?: OfferedService;
  readonly peers: readonly {
    readonly name: string;
    readonly address: string;
    readonly rttMs: number | null;
    readonly unproven: readonly Finding[];
    readonly warnings: readonly Finding[];
  }[];
  /** Set if this host joins. */
  readonly forecast?: ReturnType<typeof forecastResult>;
  readonly cluster?: ClusterStatus;
  /** Set in a dry run: the risks for which a run with --yes would be refused. */
  readonly risks?: readonly ReturnType<typeof detailsOf>[];
}

/** Adds the measured links of the joined cluster, which `tune` can reuse. */
interface UpOutcome extends Omit<UpResult, "changed"> {
  readonly mesh?: Mesh | undefined;
}

/** Makes this host a node of a cluster. The phases start again if another host changes the cluster in the meantime. */
export async function up(host: Host, options: UpOptions, ui: UpUi): Promise<UpOutcome & UpResult> {
  const state: RoundState = {
    known: [],
    beacon: undefined,
    before: undefined,
    startMode: options.startWithoutQuorum,
  };
  let hasPlan = false;
  const plan: UpUi["progress"]["plan"] = (...shown) => {
    hasPlan = true;
    ui.progress.plan(...shown);
  };
  for (let round = 1; ; round++) {
    try {
      const end = await runPhases(host, options, { ...ui, progress: { ...ui.progress, plan } }, state);
      if (end !== "start over") return withChanged(end, hasPlan);
      if (round >= MOST_ROUNDS) throw keepsChanging();
    } catch (error) {
      const hasChanged = error instanceof UserError && error.code === "E_CLUSTER_CHANGED";
      if (!hasChanged || round >= MOST_ROUNDS) throw error;
      ui.progress.note(`!! ${error.message}. Checking again.`);
    } finally {
      state.beacon?.close();
      state.beacon = undefined;
    }
  }
}

/** Any plan counts as a change, including that for Tailscale and those of earlier rounds. */
function withChanged(end: UpOutcome, hasPlan: boolean): UpOutcome & UpResult {
  const outcome = end.outcome === "nothing to do" && hasPlan ? "changed" : end.outcome;
  return { ...end, outcome, changed: hasPlan || outcome === "changed" };
}

/** Each extra round means that another host was faster. After this many, the user should take a look. */
const MOST_ROUNDS = 5;

function keepsChanging(): UserError {
  return new UserError("E_CLUSTER_CHANGED", "the cluster changed every time this host was about to join", {
    likely: "other hosts are creating or joining clusters at the same time",
    fix: `wait until they have finished, then run ${advised("up")} again`,
  });
}

/** The state that one round passes to the next. */
interface RoundState {
  /** The peers as they were last seen, with their connections. */
  known: readonly KnownPeer[];
  beacon: Beacon | undefined;
  /** This host's membership at the start of the first round. */
  before: Membership | undefined;
  /** The owner's choice for start-without-quorum, so that no round asks again. */
  startMode?: StartMode | undefined;
  /** The plan that the owner has accepted together with a rename, after which the phases start again. */
  accepted?: Plan | undefined;
}

/** Runs all phases once. A normal run has at most two plans: one to join the tailnet, and one for everything else. */
async function runPhases(
  host: Host,
  options: UpOptions,
  ui: UpUi,
  state: RoundState,
): Promise<UpOutcome | "start over"> {
  // 1. Host.
  const checked = await checkHost(host, options, ui);
  const obstacles = [...checked.obstacles];
  const ownRisks = options.dryRun ? openLocalRisks(checked.own, options) : [];
  try {
    const end = await runLaterPhases(host, options, ui, state, { ...checked, obstacles });
    if (end === "start over" || end.outcome !== "dry run") return end;
    const risks = [...ownRisks.map(detailsOf), ...(end.risks ?? [])];
    // The plan judges a router again, and knows more.
    return { ...end, risks: [...new Map(risks.map((risk) => [risk.what, risk])).values()] };
  } catch (error) {
    if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
    // Without the obstacles, this host would have waited for the founder.
    const isNoise = obstacles.length > 0 && error.code === "E_NOT_FOUNDER";
    const [first = error, ...more] = [...obstacles, ...(isNoise ? [] : [error])];
    throw combined(first, ...more, ...ownRisks);
  }
}

/** It adds to `obstacles` what need not end the search for more, and throws them before it changes anything. */
async function runLaterPhases(
  host: Host,
  options: UpOptions,
  ui: UpUi,
  state: RoundState,
  { own, hasFinishedEarlier, isHalfRenamed, obstacles }: CheckedHost & { readonly obstacles: UserError[] },
): Promise<UpOutcome | "start over"> {
  const { progress } = ui;
  state.before ??= own.membership;
  const about = { node: own.node.name, pve: own.node.pve.version, host: own.facts };
  if (isHalfRenamed) {
    progress.note("The remaining steps can be planned only after the rename is finished.");
    return { ...about, outcome: "dry run", peers: [] };
  }

  // 2. Tailscale.
  const joined = await joinTailnet(host, own, options, ui, obstacles);
  if (!joined) {
    progress.note("The remaining steps can be planned only after this host has joined the tailnet.");
    return { ...about, outcome: "dry run", peers: [] };
  }
  const { tailnet, settings } = joined;
  const { address, status } = tailnet;
  const found = { ...about, tailnet: { address, dnsName: status.self.dnsName, version: status.version } };
  const alone: UpContext = { host, own, tailnet, options, ui };

  // 3. Web.
  const ownWeb = await planWeb(alone).catch((error: unknown): WebPlan => {
    if (!(error instanceof UserError) || error.exitCode !== 4) throw error;
    obstacles.push(error);
    return { web: { kind: "none" }, steps: [], service: undefined };
  });
  if (options.staging) {
    throwAll(obstacles);
    return stage(alone, found, [...settings, ...ownWeb.steps], ownWeb.web);
  }

  // 4. Peers.
  state.beacon = await answerPeers(alone);
  // This run only looks for further obstacles if it has one, so it does not wait for other hosts.
  const patience = obstacles.length > 0 && { waitMs: 0, peerWaitMs: 0 };
  const present: UpContext = {
    ...alone,
    options: await resolveHostname({ ...alone, options: { ...options, ...patience } }),
    ui: { ...ui, beacon: state.beacon },
  };
  state.known = await discoverPeers(present, state.known);

  // 5. Decision: create, join or stay.
  const { context, decision, known, addressChange } = await decideWhatToDo(present, state.known, obstacles);
  state.known = known;
  const member = joinShell(decision, known);
  const web = webAfterRename(context, await followCluster(context, ownWeb, member));
  const seen = { ...found, web: web.web, peers: known.map(summary) };
  if (decision.kind === "own entry") {
    throwAll(obstacles);
    return (await clearOwnEntry(context, decision, known)) ? "start over" : { ...seen, outcome: "dry run" };
  }

  // 6. Forecast, obstacles and plan.
  const preview = decision.kind === "join" ? previewOnce(context, decision.cluster, known) : undefined;
  const { join, plan } = await unlessObstructed(
    context,
    { decision, known, obstacles, preview },
    async () => {
      const join = await preview?.();
      if (join) assertNotRed(join, options);
      const findings = { known, join, addressChange, settings, web, choice: state };
      return { join, plan: await planAll(context, decision, findings) };
    },
  );
  const foreseen = { ...seen, ...(join && { forecast: forecastResult(join) }) };

  // 7. Consent, and the steps that make this host a node.
  const { steps, changesMembership: changed } = plan;
  if (steps.length === 0 && plan.notes.length > 0) progress.note(...plan.notes);
  const { rename } = context;
  const whole = await withRename(plan, context);
  const isAccepted = !rename && isCoveredBy(state.accepted, plan);
  state.accepted = undefined;
  if (steps.length > 0 && !isAccepted && !(await agreed(whole, options, ui))) {
    const red = join && (await obstacleOf(() => assertNotRed(join, { ...options, dryRun: false })));
    const risks = [...(red ? [red] : []), ...(plan.risks ?? [])];
    return { ...foreseen, outcome: "dry run", risks: risks.map(detailsOf) };
  }
  if (rename) {
    await applySteps(host, await planRename(host, rename), progress);
    progress.note(`Checking again as ${rename.to}.`);
    state.accepted = plan;
    return "start over";
  }
  await rememberWeb(context);
  if (changed && decision.kind !== "already member") {
    const joins = decision.kind === "join" ? decision : undefined;
    await state.beacon.releasePort({ runsHere: joins?.leaves !== undefined, link: joins?.cluster.firstLink });
  }
  await applySteps(host, plan.first, progress, steps);
  const better = decision.kind === "create" ? await checkForOtherCluster(context, known) : undefined;
  if (better) {
    state.known = better;
    return "start over";
  }

  // 8. Verify, and the steps that need a working cluster.
  const cluster = await verify(context, { known, changed, before: state.before });
  await rememberDefault(context, web);
  const shown = await showWeb(context, web, await applySteps(host, plan.last, progress, steps));
  const rest = steps.length > 0 || hasFinishedEarlier ? "changed" : "nothing to do";
  return {
    ...foreseen,
    outcome: changed ? OUTCOMES[decision.kind] : rest,
    ...shown,
    cluster,
    mesh: join?.mesh,
  };
}

const OUTCOMES = { create: "created", join: "joined", "already member": "changed" } as const;

/** Ends a run with --staging, which sets up only Tailscale and the certificate. */
async function stage(
  context: UpContext,
  found: Omit<UpOutcome, "outcome" | "peers">,
  steps: readonly Step[],
  web: Web,
): Promise<UpOutcome> {
  const {
    host,
    own: { membership },
    options,
    ui,
  } = context;
  const plan = { title: `Plan for ${found.node}`, steps, losses: [] };
  const isAgreed = steps.length === 0 ? !options.dryRun : await agreed(plan, options, ui);
  if (isAgreed) {
    await rememberWeb(context);
    await applySteps(host, steps, ui.progress);
  }
  const cluster = membership.kind === "member" && { cluster: membership.cluster };
  return { ...found, outcome: isAgreed ? "staged" : "dry run", web, peers: [], ...cluster };
}

function summary({ peer }: KnownPeer): UpResult["peers"][number] {
  const { name, address, rttMs, unproven, warnings } = peer;
  return { name, address, rttMs: rttMs ?? null, unproven, warnings };
}
