import { readMembership } from "../../cluster/membership.ts";
import { reasonOf, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import { pollUntil } from "../../host/run.ts";
import { agreed } from "../../host/ui.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { acceptKey, readRootKey, withdrawKey } from "../steps/authorize.ts";
import { byGuests } from "../up/rules.ts";
import { chooseStartMode } from "../up/start-offer.ts";
import { type Controller, type InTailnet, planFor, planOf, type RemoteHost, runOn } from "./hosts.ts";
import { type RemoteResult, upThere } from "./remote-up.ts";

/** Updates the existing nodes, or creates a cluster if there are none, and then joins the other hosts one by one. */
export async function formCluster(given: Controller, hosts: readonly InTailnet[]): Promise<void> {
  const established = hosts.filter(
    ({ membership }) => membership.kind === "member" && !membership.cluster.provisional,
  );
  const members =
    established.length > 0
      ? established
      : hosts.filter(({ membership }) => membership.kind === "member").slice(0, 1);
  const controller = await withStartChoice(given, hosts, members[0]);
  const [through] =
    members.length > 0 ? await updateNodes(controller, members) : await createCluster(controller, hosts);
  const rest = hosts.filter((one) => !members.includes(one) && one.name !== through?.name);
  for (const one of rest) {
    if (controller.endOf(one.name).outcome === "failed") continue;
    assertNotStopped();
    if (through) await joinThrough(controller, through, one);
    else controller.fail(one.name, noMember(one.name));
  }
}

/** The hosts have no terminal, so the controller makes the offer for all of them, and passes on the answer. */
export async function withStartChoice(
  controller: Controller,
  hosts: readonly Pick<RemoteHost, "host" | "node" | "membership">[],
  member: Pick<RemoteHost, "host"> | undefined,
): Promise<Controller> {
  const { options, ui } = controller;
  if (hosts.length === 0 || options.startWithoutQuorum !== undefined) return controller;
  const all = hosts.map(({ host, node, membership }) => ({
    host,
    name: node.name,
    isNew: membership.kind === "standalone",
  }));
  // A host that has become unreachable fails by itself later, and must not hold up the others.
  const mode = await chooseStartMode(all, member?.host, options, ui).catch((error: unknown) => {
    if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
    ui.progress.note(`!! The setting start-without-quorum cannot be offered now: ${reasonOf(error)}`);
  });
  if (mode === undefined) return controller;
  return {
    ...controller,
    options: { ...options, flags: [...options.flags, `--start-without-quorum=${mode}`] },
  };
}

function noMember(name: string): UserError {
  return new UserError("E_CLUSTER_NOT_WHOLE", `there is no healthy cluster that ${name} could join`, {
    likely: "setup failed on the existing node, or on the host that was to create the cluster",
    fix: "fix the error reported for that host, then run the same command again",
  });
}

/** Runs `up` on the existing nodes, which usually have nothing to do. Returns those on which it succeeded. */
async function updateNodes(controller: Controller, members: readonly InTailnet[]): Promise<InTailnet[]> {
  const planned = await controller.onAll(members, "checking this node", async (one, phase) => {
    const end = await planOf(controller, one, phase, controller.options.flags);
    return [{ one, end }, end.plans.length === 0 ? "nothing to do" : "changes planned"];
  });
  const healthy: InTailnet[] = [];
  for (const { one, end } of planned) {
    const isHealthy = end.plans.length === 0 || (await apply(controller, one, end, controller.options.flags));
    if (isHealthy || controller.options.dryRun) healthy.push(one);
  }
  return healthy;
}

/** Creates the cluster on the host that `up` would elect for its guests, or else on the first one listed. */
async function createCluster(controller: Controller, hosts: readonly InTailnet[]): Promise<InTailnet[]> {
  const alone = hosts.flatMap((one) =>
    one.membership.kind === "standalone" ? [{ one, membership: one.membership }] : [],
  );
  for (const { one } of alone.sort((a, b) => byGuests(a.membership, b.membership))) {
    assertNotStopped();
    const others = hosts.filter((other) => other !== one).map(({ address }) => address);
    const visible = await visibleFrom(one.host, others);
    // The controller has seen that these hosts are standalone, so the founder does not need an answer from them.
    const without = visible.length === 0 ? [] : ["--without", ...visible];
    const flags = [...controller.options.flags, "--create", ...without];
    const end = await planOn(controller, one, "planning", flags);
    if (!end) continue;
    const needless = end.plans
      .flatMap(({ notes = [] }) => notes)
      .filter(
        ({ code, subjects }) => code === "ignored-peer" && subjects.some((one) => visible.includes(one)),
      )
      .flatMap(({ lines }) => lines);
    const plans = end.plans.map((plan) => ({
      ...plan,
      losses: plan.losses.filter((line) => !needless.includes(line)),
    }));
    const isMade = await apply(controller, one, { ...end, plans }, flags, () => assertAlone(hosts));
    // A failed attempt may still have created a cluster, so no other host may try.
    return isMade || controller.options.dryRun ? [one] : [];
  }
  return [];
}

/** Somebody may have added one of the hosts to a cluster while the user was reading the plan. */
async function assertAlone(hosts: readonly RemoteHost[]): Promise<void> {
  const memberships = await Promise.all(hosts.map(({ host }) => readMembership(host)));
  const member = hosts[memberships.findIndex(({ kind }) => kind === "member")];
  if (!member) return;
  throw new UserError("E_CLUSTER_CHANGED", `${member.name} has joined a cluster in the meantime`, {
    likely: "someone ran tailmox up or created a cluster on that host",
    fix: "run the same command again",
  });
}

/** A host sees a peer only some seconds after the peer's login, and never if the policy hides it. */
function visibleFrom(host: Host, addresses: readonly string[]): Promise<string[]> {
  const readVisible = async () => {
    const facts = await readTailnet(host);
    const peers = facts.kind === "answers" ? facts.status.peers.map(({ address }) => address) : [];
    return addresses.filter((address) => peers.includes(address));
  };
  return pollUntil(10_000, 1_000, readVisible, (visible) => visible.length === addresses.length);
}

/** Joins a host without a password, by accepting its root key on a node for the duration of the join. */
async function joinThrough(controller: Controller, member: InTailnet, one: InTailnet): Promise<void> {
  const { options, ui } = controller;
  const title = `join the cluster of ${member.name}`;
  if (options.dryRun) {
    const why = "the full plan is available only after the cluster has authorized this host's SSH key";
    ui.progress.plan({ title: `Plan for ${one.name}`, steps: [{ title, why }], losses: [] });
    return controller.end(one.name, "dry run");
  }
  try {
    const key = await readRootKey(one.host);
    if (key === undefined) throw noKey(one.name);
    const change = { what: `accept the root key of ${one.name}`, undo: "it expires automatically" };
    const forMs = options.upMs + PERSON_MS;
    const flags = [...options.flags, "--join", member.address];
    // This is one change, so that Ctrl-C cannot leave the key behind.
    await member.host.change(change, async (writer) => {
      const grant = await acceptKey(writer, { address: one.address, key, forMs });
      let isIn = false;
      try {
        const end = await planOn(controller, one, title, flags);
        isIn = end !== undefined && (await apply(controller, one, end, flags));
      } finally {
        // If the result is unknown, the host may still be joining, so the key is left to expire.
        if (controller.endOf(one.name).error?.code !== "E_SEAT_LOST") {
          const joined = isIn && { node: one.node.name };
          await withdrawKey(writer, grant, { joined }).catch((error: unknown) =>
            ui.progress.note(`!! ${reasonOf(error)}`),
          );
        }
      }
    });
  } catch (error) {
    controller.fail(one.name, error);
  }
}

/** The time that the user has to read the plan. */
const PERSON_MS = 15 * 60_000;

function noKey(name: string): UserError {
  return new UserError("E_PVE_DOWN", `${name} has no SSH key for root (/root/.ssh/id_rsa.pub)`, {
    likely: "Proxmox generates the key when pve-cluster starts, and that failed",
    fix: `run pvecm updatecerts on ${name}, then run the same command here again`,
  });
}

async function planOn(
  controller: Controller,
  one: InTailnet,
  activity: string,
  flags: readonly string[],
): Promise<RemoteResult | undefined> {
  const [end] = await controller.onAll([one], activity, async (_, phase) => {
    const end = await planOf(controller, one, phase, flags);
    return [end, "changes planned"];
  });
  return end;
}

/** Shows a host's plan, asks for consent, and applies it there. Returns false unless that succeeded. */
async function apply(
  controller: Controller,
  one: InTailnet,
  { plans, warnings }: RemoteResult,
  flags: readonly string[],
  assertStill: () => Promise<void> = async () => undefined,
): Promise<boolean> {
  const { options, ui } = controller;
  try {
    if (!(await agreed(planFor([{ name: one.name, end: { plans, warnings } }]), options, ui))) {
      controller.end(one.name, "dry run");
      return false;
    }
  } catch (error) {
    // Declining the plan affects only this host.
    if (!ui.ask) throw error;
    controller.fail(one.name, error);
    return false;
  }
  const [outcome] = await controller.onAll([one], "tailmox up", async (_, phase) => {
    await assertStill();
    const { outcome } = await upThere(one.host, runOn(controller, one, phase, flags));
    return [outcome, OUTCOMES.find(([name]) => name === outcome)?.[1] ?? outcome];
  });
  if (outcome === undefined) return false;
  controller.end(one.name, OUTCOMES.find(([name]) => name === outcome)?.[0] ?? "changed");
  return true;
}

const OUTCOMES = [
  ["created", "created the cluster"],
  ["joined", "joined the cluster"],
  ["changed", "updated"],
  ["nothing to do", "already in the cluster"],
] as const;
