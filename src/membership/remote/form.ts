import { reasonOf, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import { poll } from "../../host/run.ts";
import { agreed } from "../../host/ui.ts";
import { readMembership } from "../../pve/membership.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { acceptKey, readRootKey, withdrawKey } from "../steps/authorize.ts";
import { byGuests } from "../up/decide.ts";
import { type InTailnet, planFor, planOf, runOn, type Seat, type Seated } from "./hosts.ts";
import { type RemoteEnd, upThere } from "./remote-up.ts";

/** Updates the existing nodes, or creates a cluster if there are none, and then joins the other hosts one by one. */
export async function formCluster(seat: Seat, hosts: readonly InTailnet[]): Promise<void> {
  const firm = hosts.filter(({ place }) => place.kind === "member" && !place.cluster.provisional);
  const members = firm.length > 0 ? firm : hosts.filter(({ place }) => place.kind === "member").slice(0, 1);
  const [through] = members.length > 0 ? await renewMembers(seat, members) : await found(seat, hosts);
  const rest = hosts.filter((one) => !members.includes(one) && one.name !== through?.name);
  for (const one of rest) {
    if (seat.endOf(one.name).outcome === "failed") continue;
    assertNotStopped();
    if (through) await joinThrough(seat, through, one);
    else seat.fail(one.name, noMember(one.name));
  }
}

function noMember(name: string): UserError {
  return new UserError("E_CLUSTER_NOT_WHOLE", `there is no healthy cluster that ${name} could join`, {
    likely: "setup failed on the existing node, or on the host that was to create the cluster",
    fix: "fix the error reported for that host, then run the same command again",
  });
}

/** Runs `up` on the existing nodes, which usually have nothing to do. Returns those on which it succeeded. */
async function renewMembers(seat: Seat, members: readonly InTailnet[]): Promise<InTailnet[]> {
  const planned = await seat.onAll(members, "checking this node", async (one, line) => {
    const end = await planOf(seat, one, line, seat.options.flags);
    return [{ one, end }, end.plans.length === 0 ? "nothing to do" : "changes planned"];
  });
  const well: InTailnet[] = [];
  for (const { one, end } of planned) {
    const isWell = end.plans.length === 0 || (await apply(seat, one, end, seat.options.flags));
    if (isWell || seat.options.dryRun) well.push(one);
  }
  return well;
}

/** Creates the cluster on the host that `up` would elect for its guests, or else on the first one listed. */
async function found(seat: Seat, hosts: readonly InTailnet[]): Promise<InTailnet[]> {
  const alone = hosts.flatMap((one) => (one.place.kind === "standalone" ? [{ one, place: one.place }] : []));
  for (const { one } of alone.sort((a, b) => byGuests(a.place, b.place))) {
    assertNotStopped();
    const others = hosts.filter((other) => other !== one).map(({ address }) => address);
    const visible = await visibleFrom(one.host, others);
    // The controller has seen that these hosts are standalone, so the founder does not need an answer from them.
    const without = visible.length === 0 ? [] : ["--without", ...visible];
    const flags = [...seat.options.flags, "--create", ...without];
    const end = await planOn(seat, one, "planning", flags);
    if (!end) continue;
    const isKnown = (line: string) =>
      line.startsWith("Without ") && visible.some((address) => line.includes(`(${address})`));
    const plans = end.plans.map((plan) => ({
      ...plan,
      losses: plan.losses.filter((line) => !isKnown(line)),
    }));
    const isMade = await apply(seat, one, { ...end, plans }, flags, () => assertAlone(hosts));
    // A failed attempt may still have created a cluster, so no other host may try.
    return isMade || seat.options.dryRun ? [one] : [];
  }
  return [];
}

/** Somebody may have added one of the hosts to a cluster while the user was reading the plan. */
async function assertAlone(hosts: readonly Seated[]): Promise<void> {
  const places = await Promise.all(hosts.map(({ host }) => readMembership(host)));
  const member = hosts[places.findIndex(({ kind }) => kind === "member")];
  if (!member) return;
  throw new UserError("E_CLUSTER_CHANGED", `${member.name} has joined a cluster in the meantime`, {
    likely: "someone ran tailmox up or created a cluster on that host",
    fix: "run the same command again",
  });
}

/** A host sees a peer only some seconds after the peer's login, and never if the policy hides it. */
async function visibleFrom(host: Host, addresses: readonly string[]): Promise<string[]> {
  let visible: string[] = [];
  await poll(10_000, 1_000, async () => {
    const facts = await readTailnet(host);
    const peers = facts.kind === "answers" ? facts.status.peers.map(({ address }) => address) : [];
    visible = addresses.filter((address) => peers.includes(address));
    return visible.length === addresses.length ? true : undefined;
  });
  return visible;
}

/** Joins a host without a password, by accepting its root key on a node for the duration of the join. */
async function joinThrough(seat: Seat, member: InTailnet, one: InTailnet): Promise<void> {
  const { options, ui } = seat;
  const title = `join the cluster of ${member.name}`;
  if (options.dryRun) {
    const why = "the full plan is available only after the cluster has authorized this host's SSH key";
    ui.progress.plan(`Plan for ${one.name}`, [{ title, why }], []);
    return seat.end(one.name, "dry run");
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
        const end = await planOn(seat, one, title, flags);
        isIn = end !== undefined && (await apply(seat, one, end, flags));
      } finally {
        // If the result is unknown, the host may still be joining, so the key is left to expire.
        if (seat.endOf(one.name).error?.code !== "E_SEAT_LOST") {
          const joined = isIn && { node: one.node.name };
          await withdrawKey(writer, grant, { joined }).catch((error: unknown) =>
            ui.progress.note(`!! ${reasonOf(error)}`),
          );
        }
      }
    });
  } catch (error) {
    seat.fail(one.name, error);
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
  seat: Seat,
  one: InTailnet,
  doing: string,
  flags: readonly string[],
): Promise<RemoteEnd | undefined> {
  const [end] = await seat.onAll([one], doing, async (_, line) => {
    const end = await planOf(seat, one, line, flags);
    return [end, "changes planned"];
  });
  return end;
}

/** Shows a host's plan, asks for consent, and applies it there. Returns false unless that succeeded. */
async function apply(
  seat: Seat,
  one: InTailnet,
  { plans, warnings }: RemoteEnd,
  flags: readonly string[],
  assertStill: () => Promise<void> = async () => undefined,
): Promise<boolean> {
  const { options, ui } = seat;
  try {
    if (!(await agreed(planFor([{ name: one.name, end: { plans, warnings } }]), options, ui))) {
      seat.end(one.name, "dry run");
      return false;
    }
  } catch (error) {
    // Declining the plan affects only this host.
    if (!ui.ask) throw error;
    seat.fail(one.name, error);
    return false;
  }
  const [outcome] = await seat.onAll([one], "tailmox up", async (_, line) => {
    await assertStill();
    const { outcome } = await upThere(one.host, runOn(seat, one, line, flags));
    return [outcome, OUTCOMES.find(([name]) => name === outcome)?.[1] ?? outcome];
  });
  if (outcome === undefined) return false;
  seat.end(one.name, OUTCOMES.find(([name]) => name === outcome)?.[0] ?? "changed");
  return true;
}

const OUTCOMES = [
  ["created", "created the cluster"],
  ["joined", "joined the cluster"],
  ["changed", "updated"],
  ["nothing to do", "already in the cluster"],
] as const;
