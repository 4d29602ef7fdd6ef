import { loginObstacles } from "../../cluster/access/root-login.ts";
import { namesOfAll } from "../../cluster/hosts-file.ts";
import { combined, obstacleOf, throwAll, UserError } from "../../errors.ts";
import { planMerge } from "../import/import.ts";
import { underPresentName } from "../rename/preview.ts";
import { assertNotRed, type JoinPreview } from "./forecast.ts";
import { planGuests } from "./guests.ts";
import { assertNoLockout } from "./lockout.ts";
import { joinShell, otherShells } from "./peers.ts";
import type { Decision } from "./rules.ts";
import { routerDanger, routerRisks, startScope } from "./start-plan.ts";
import { type KnownPeer, selfIn, type UpContext } from "./types.ts";
import { aloneRisk, mergeRisks, type NamedRisk, storageRisks } from "./warnings.ts";

interface Found {
  readonly decision: Decision;
  readonly known: readonly KnownPeer[];
  /** What the earlier phases have found. */
  readonly obstacles: readonly UserError[];
  readonly preview: (() => Promise<JoinPreview>) | undefined;
}

/** Returns the result of `plan` if nothing stands in the way, and otherwise throws everything that does. */
export async function unlessObstructed<T>(
  context: UpContext,
  { decision, known, obstacles, preview }: Found,
  plan: () => Promise<T>,
): Promise<T> {
  try {
    throwAll(obstacles);
    await checkLockout(context, decision, known);
    await checkRootLogins(context, decision, known);
    return await plan();
  } catch (error) {
    throw await withOtherObstacles(
      underPresentName(error, context.rename),
      context,
      decision,
      known,
      preview,
    );
  }
}

function checkLockout(
  { host, own }: UpContext,
  decision: Decision,
  known: readonly KnownPeer[],
): Promise<void> {
  return assertNoLockout(host, { node: own.node.name, resolvesTo: own.facts.resolvesTo }, decision, known);
}

/** A login with a password does not prove that Proxmox's logins will work, so the node that admits this host is checked too. */
async function checkRootLogins(
  context: UpContext,
  decision: Decision,
  known: readonly KnownPeer[],
): Promise<void> {
  if (decision.kind !== "join" && decision.kind !== "create") return;
  const self = selfIn(context);
  const join = decision.kind === "join" ? decision : undefined;
  const member = joinShell(decision, known);
  const sources = join?.cluster.members.map(({ link0 }) => link0) ?? known.map(({ peer }) => peer.address);
  const found = await Promise.all([
    loginObstacles(context.host, { ...self, sources, isJoining: true }),
    join && member ? loginObstacles(member, { ...join.through, sources: [self.address] }) : [],
  ]);
  throwAll(found.flat());
}

/**
 * Adds every other obstacle to the one that has ended the planning, so that the user does not find them one run at a
 * time. `decision` is what this host would do if nothing were in the way. Each check runs by itself and only reads.
 */
export async function withOtherObstacles(
  error: unknown,
  context: UpContext,
  decision: Decision | undefined,
  known: readonly KnownPeer[],
  preview?: () => Promise<JoinPreview>,
): Promise<unknown> {
  if (!(error instanceof UserError) || !isRefusal(error)) return error;
  if (decision?.kind !== "join" && decision?.kind !== "create") return error;
  const { host, options } = context;
  const refuse = (risks: readonly NamedRisk[]) =>
    throwAll(risks.map(({ name, error }) => (options.acceptRisks.includes(name) ? undefined : error)));
  const join = decision.kind === "join" ? decision : undefined;
  // On a terminal the offer is still to come, and the first phase reports a router that no setting covers.
  const isRouterOpen =
    (options.yes || !context.ui.ask) &&
    !routerDanger(context.own.needed ?? [], options.startWithoutQuorum ?? "all");
  const checks = [
    () => checkLockout(context, decision, known),
    () => checkRootLogins(context, decision, known),
    async () => preview && assertNotRed(await preview(), { ...options, dryRun: false }),
    () => join && planGuests(context, join, known),
    async () => refuse(await storageRisks(host, namesOfAll(selfIn(context), join?.cluster.members ?? []))),
    async () =>
      isRouterOpen &&
      refuse(await routerRisks(...startScope(context, decision, known), options.startWithoutQuorum)),
    async () => {
      const member = joinShell(decision, known);
      if (!join || !member) return;
      const spec = { node: context.own.node.name, cluster: join.cluster, others: otherShells(member, known) };
      refuse(mergeRisks((await planMerge(host, member, spec)).merge, join.cluster.name));
    },
  ];
  const found = await Promise.all(checks.map(obstacleOf));
  const isAlone = decision.kind === "create" && decision.alone && !options.create;
  // A check that could not be made is no obstacle of its own. It is made again in the next run.
  const refusals = found.filter((one) => one !== undefined && isRefusal(one));
  return combined(error, ...refusals, isAlone ? aloneRisk(options.tag) : undefined);
}

function isRefusal({ code, exitCode }: UserError): boolean {
  return [3, 4].includes(exitCode) && code !== "E_INTERRUPTED";
}
