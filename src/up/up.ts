import { refusalError } from "../cluster/refusal-messages.ts";
import type { Cluster, Finding, Place } from "../cluster/types.ts";
import { UserError } from "../errors.ts";
import type { Mesh } from "../forecast/mesh.ts";
import type { Host } from "../host/host.ts";
import { type Beacon, startBeacon } from "../peers/beacon.ts";
import { offerService } from "../steps/offer-service.ts";
import { applySteps, type Step } from "../steps/step.ts";
import { agreed } from "../ui.ts";
import type { HostFacts, KnownPeer, UpContext, UpOptions, UpUi } from "./context.ts";
import { planGuests } from "./guests.ts";
import { assertLocalRisks, readLocalHost } from "./host.ts";
import { withMove } from "./move.ts";
import { contactOf, meetPeers } from "./peers.ts";
import { planHouse, planMembership, selfIn } from "./plan.ts";
import { clearOwnEntry, finishEarlier, finishGuests, releaseGuard, tellGuardNews } from "./resume.ts";
import { assertNotRed, forecastResult, previewJoin } from "./ring.ts";
import { assertServiceCan, type OfferedService, showService } from "./service.ts";
import { joinTailnet } from "./tailscale.ts";
import { planSettings } from "./tailscale-settings.ts";
import { verifyMember } from "./verify.ts";
import { decider, decideWithOthers, elsewhere } from "./wait.ts";
import { assertWayIn } from "./way-in.ts";
import { planWeb, showWeb, type Web } from "./web.ts";

/** What `up` found and did; the `result` of `tailmox up --json`. */
export interface UpResult {
  readonly node: string;
  readonly pve: string;
  readonly host: HostFacts;
  /** "staged": ended before any peer was asked, as --staging says. */
  readonly outcome: "nothing to do" | "changed" | "created" | "joined" | "dry run" | "staged";
  /** It has changed something; in a dry run: it would. */
  readonly changed: boolean;
  /** Absent when a dry run ended before the tailnet was there. */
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
  /** Of a join. */
  readonly forecast?: ReturnType<typeof forecastResult>;
  readonly cluster?: Cluster;
}

/** With the links of the cluster that this host has joined, which `tune` can use. */
interface UpEnd extends Omit<UpResult, "changed"> {
  readonly mesh?: Mesh | undefined;
}

/**
 * Makes this host a member: the list below from top to bottom, and anew where another host was faster meanwhile. Throws
 * UserError when it cannot be.
 */
export async function up(host: Host, options: UpOptions, ui: UpUi): Promise<UpEnd & UpResult> {
  const met: Met = { known: [], beacon: undefined, before: undefined };
  let hasPlan = false;
  const plan: UpUi["progress"]["plan"] = (...shown) => {
    hasPlan = true;
    ui.progress.plan(...shown);
  };
  for (let round = 1; ; round++) {
    try {
      const end = await goThrough(host, options, { ...ui, progress: { ...ui.progress, plan } }, met);
      if (end !== "look anew") return withChanged(end, hasPlan);
      if (round >= MOST_ROUNDS) throw restless();
    } catch (error) {
      const isNews = error instanceof UserError && error.code === "E_CLUSTER_CHANGED";
      if (!isNews || round >= MOST_ROUNDS) throw error;
      ui.progress.note(`!! ${error.message}: looking anew.`);
    } finally {
      met.beacon?.close();
      met.beacon = undefined;
    }
  }
}

/** The plan for Tailscale counts, too, and that of an earlier round. */
function withChanged(end: UpEnd, hasPlan: boolean): UpEnd & UpResult {
  const outcome = end.outcome === "nothing to do" && hasPlan ? "changed" : end.outcome;
  return { ...end, outcome, changed: hasPlan || outcome === "changed" };
}

/** Each round ends because another host was faster: with more hosts than that a person should look. */
const MOST_ROUNDS = 5;

function restless(): UserError {
  return new UserError("E_CLUSTER_CHANGED", "the cluster changed each time that this host was to join it", {
    likely: "other hosts create or join clusters at the same moment",
    fix: "wait until they are done, then run tailmox up again",
  });
}

/** What one round leaves to the next. */
interface Met {
  /** The peers as they were seen last, with the ways that lead to them. */
  known: readonly KnownPeer[];
  beacon: Beacon | undefined;
  /** Where this host stood at first. */
  before: Place | undefined;
}

/** Facts, plan, consent, steps, verify. Two plans at most in a usual run: into the tailnet, and all the rest. */
async function goThrough(host: Host, options: UpOptions, ui: UpUi, met: Met): Promise<UpEnd | "look anew"> {
  const { progress, journal } = ui;

  // This host.
  await tellGuardNews(host, options, progress);
  const hasFinished = await finishEarlier(host, options, ui);
  const own = await readLocalHost(host, progress);
  met.before ??= own.place;
  journal.write({ event: "host", ...own.facts });
  assertLocalRisks(own, options, progress);
  const about = { node: own.node.name, pve: own.node.pve.version, host: own.facts };

  // The tailnet.
  const tailnet = await joinTailnet(host, own.node, options, ui);
  if (!tailnet) {
    progress.note("The rest can be planned only once that is done.");
    return { ...about, outcome: "dry run", peers: [] };
  }
  const { version } = tailnet.status;
  const context: UpContext = { host, own, tailnet, options, ui };
  const self = selfIn(context);
  const settings = await planSettings(host, tailnet, options, progress);
  const service =
    options.service === undefined || options.staging
      ? undefined
      : await assertServiceCan(host, tailnet.status, options.service);
  const web = await planWeb(context, self);
  const found = { ...about, tailnet: { address: self.address, dnsName: self.dnsName, version } };
  if (options.staging) return stage(context, found, [...settings, ...web.steps], web.web);

  // The peers, which get answers meanwhile.
  const { tag } = options;
  const spec = { node: self.name, pve: about.pve, version: options.version, address: self.address, tag };
  met.beacon = await startBeacon(host, spec);
  const among: UpContext = { ...context, ui: { ...ui, beacon: met.beacon } };
  met.known = await meetPeers(among, met.known);

  // What to do: create, join, stay, or nothing with a reason.
  const decided = await decideWithOthers(among, met.known, await decider(among));
  met.known = decided.known;
  const { known } = decided;
  const seen = { ...found, web: web.web, peers: known.map(summary) };
  const { decision, move } = await withMove(among, decided);
  if (decision.kind === "refused" || decision.kind === "not founder") throw refusalError(decision, options);
  if (decision.kind === "own entry") {
    const isCleared = await clearOwnEntry(among, decision, known);
    return isCleared ? "look anew" : { ...seen, outcome: "dry run" };
  }
  await assertWayIn(host, { node: self.name, resolvesTo: own.facts.resolvesTo }, decision, known);

  // What it would be like.
  const join = decision.kind === "join" ? await previewJoin(decision.cluster, self, known, ui) : undefined;
  if (join) assertNotRed(join, options);
  const member = decision.kind === "join" ? contactOf(decision.through, known).contact.shell : undefined;
  const brings = decision.kind === "join" ? await planGuests(among, decision, known) : undefined;
  const foreseen = { ...seen, ...(join && { forecast: forecastResult(join) }) };

  // The plan, and the word for it.
  const membership = await planMembership(among, decision, { known, join, brings, move });
  const first = [...settings, ...membership.steps];
  const last = await missingOf(host, [
    ...web.steps,
    ...(service ? [offerService(service)] : []),
    decision.kind === "create" ? undefined : await planHouse(among, decision.cluster, known),
    ...(join?.mesh && member && ui.fitTimers ? [await ui.fitTimers(member, join.mesh)] : []),
  ]);
  const steps = [...first, ...last];
  if (steps.length > 0 && !(await agreed({ ...membership, steps }, options, ui))) {
    return { ...foreseen, outcome: "dry run" };
  }

  // The steps.
  if (membership.steps.length > 0 && decision.kind !== "already member") {
    await met.beacon.makeRoom({ runsHere: decision.kind === "join" && decision.leaves !== undefined });
  }
  await applySteps(host, first, progress, steps);
  const better = decision.kind === "create" ? await elsewhere(among, known) : undefined;
  if (better) {
    met.known = better;
    return "look anew";
  }

  // Is it so?
  const isChanged = membership.steps.length > 0;
  const cluster = await verifyMember(host, { self, known, changed: isChanged }, progress);
  await finishGuests(host, met.before, options, progress);
  await releaseGuard(host, options, progress);
  const failed = await applySteps(host, last, progress, steps);
  const shown = await showWeb(context, web, self, failed);
  const offered = service && (await showService(host, service, progress));
  const outcome = steps.length > 0 || hasFinished ? "changed" : "nothing to do";
  return {
    ...foreseen,
    outcome: isChanged ? OUTCOMES[decision.kind] : outcome,
    web: shown,
    ...(offered && { service: offered }),
    cluster,
    mesh: join?.mesh,
  };
}

/** Those that do not hold yet. */
async function missingOf(host: Host, steps: readonly (Step | undefined)[]): Promise<Step[]> {
  const all = steps.flatMap((step) => step ?? []);
  const holds = await Promise.all(all.map((step) => step.check(host)));
  return all.filter((_, index) => !holds[index]);
}

const OUTCOMES = { create: "created", join: "joined", "already member": "changed" } as const;

/** With --staging it ends in the tailnet. */
async function stage(
  { host, own: { place }, options, ui }: UpContext,
  found: Omit<UpEnd, "outcome" | "peers">,
  steps: readonly Step[],
  web: Web,
): Promise<UpEnd> {
  const plan = { title: `Plan for ${found.node}`, steps, losses: [] };
  const isAgreed = steps.length === 0 ? !options.dryRun : await agreed(plan, options, ui);
  if (isAgreed) await applySteps(host, steps, ui.progress);
  const cluster = place.kind === "member" && { cluster: place.cluster };
  return { ...found, outcome: isAgreed ? "staged" : "dry run", web, peers: [], ...cluster };
}

function summary({ peer }: KnownPeer): UpResult["peers"][number] {
  const { name, address, rttMs, unproven, warnings } = peer;
  return { name, address, rttMs: rttMs ?? null, unproven, warnings };
}
