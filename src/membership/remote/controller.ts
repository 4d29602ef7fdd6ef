import { UserError } from "../../errors.ts";
import { type Host, PROGRAM } from "../../host/host.ts";
import { copyProgram, hasProgram, newerThere, otherCopies, programFor } from "../../host/program.ts";
import { agreed, type Phase, type ShownPlan } from "../../host/ui.ts";
import { formatMembership } from "../../links/discovery/claims.ts";
import { readMembership } from "../../pve/membership.ts";
import { readLocalNode } from "../../pve/node.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { isSameCluster } from "../up/decide.ts";
import { formCluster } from "./form.ts";
import {
  type ControllerOptions,
  type ControllerResult,
  type InTailnet,
  makeSeat,
  namesOf,
  planFor,
  planOf,
  runOn,
  type Seat,
  type Seated,
  type SeatUi,
} from "./hosts.ts";
import { upThere } from "./remote-up.ts";
import { type Connections, needsPerson, type Target } from "./ssh.ts";

/**
 * Runs `tailmox up` on several hosts from any machine, the controller. Each host does its own part with its own copy of
 * tailmox. A host that fails is left as it is, and the others continue.
 */
export async function upFromController(
  here: Host,
  connections: Connections,
  options: ControllerOptions,
  ui: SeatUi,
): Promise<ControllerResult> {
  const seat = makeSeat(options, ui);
  const hosts = await reachAll(seat, here, connections);
  ui.progress.note(...(await Promise.all(hosts.map(({ host }) => otherCopies(host)))).flat());
  assertOneCluster(hosts);
  const ready = await putTailmox(seat, hosts);
  const inTailnet = await joinTailnet(seat, ready);
  if (!options.staging) await formCluster(seat, inTailnet);
  else if (!options.dryRun) for (const { name } of inTailnet) seat.end(name, "staged");
  const members = hosts.filter(({ name }) => !["failed", "dry run"].includes(seat.endOf(name).outcome));
  const places = await Promise.all(members.map(({ host }) => readMembership(host).catch(() => undefined)));
  const cluster = places.flatMap((place) => (place?.kind === "member" ? [place.cluster] : []))[0];
  return { hosts: seat.ends(), cluster };
}

/** Logs in to all hosts at once, and then one by one to those for which ssh has to prompt the user. */
async function reachAll(seat: Seat, here: Host, connections: Connections): Promise<Seated[]> {
  const { options, ui } = seat;
  const asking: Target[] = [];
  const look = async (target: Target, line: Phase): Promise<readonly [Seated, string]> => {
    const host = here.other(await connections.open(target));
    // An earlier run may still be going on there. It has to finish first, because facts read during a join are
    // unreliable.
    line.update("waiting for any running tailmox command");
    await host.run([PROGRAM, "attach", "--json"], { timeoutMs: options.upMs });
    line.update("checking this host");
    const node = await readLocalNode(host);
    const [place, address] = [await readMembership(host), await tailnetAddress(host, options.tag)];
    const program = await programFor(host);
    const isReady = await hasProgram(host, program);
    const is = place.kind === "member" ? `in "${place.cluster.name}"` : formatMembership(place);
    const words = `${node.name}, Proxmox VE ${node.pve.version}, ${is}`;
    return [{ name: target.name, host, node, place, address, program, isReady }, words];
  };
  const reached = await seat.onAll<Target, Seated | undefined>(
    options.targets,
    "logging in",
    async (target, line) => {
      try {
        return await look(target, line);
      } catch (error) {
        if (!ui.ask || !needsPerson(error)) throw error;
        asking.push(target);
        line.absent("SSH needs your input");
        return [undefined, ""];
      }
    },
  );
  for (const target of asking) {
    ui.progress.note(`SSH prompt for ${target.name}:`);
    await connections.ask(target);
  }
  // The connections are open now.
  const all = [...reached, ...(await seat.onAll(asking, "logging in", look))];
  return options.targets.flatMap(({ name }) => all.find((one) => one?.name === name) ?? []);
}

/** Returns the tailnet address if the host is logged in with the tag. */
async function tailnetAddress(host: Host, tag: string): Promise<string | undefined> {
  const facts = await readTailnet(host);
  if (facts.kind !== "answers" || facts.status.state !== "Running") return undefined;
  return facts.status.self.tags.includes(tag) ? facts.status.self.address : undefined;
}

/** Refuses hosts from two clusters, because it is unclear which is meant. A provisional cluster does not count. */
function assertOneCluster(hosts: readonly Seated[]): void {
  const firm = hosts.flatMap(({ name, place }) =>
    place.kind === "member" && !place.cluster.provisional ? [{ name, cluster: place.cluster }] : [],
  );
  const [first] = firm;
  const other = first && firm.find(({ cluster }) => !isSameCluster(cluster, first.cluster));
  if (!first || !other) return;
  throw new UserError("E_SEVERAL_CLUSTERS", `${first.name} and ${other.name} are in different clusters`, {
    likely: `"${first.cluster.name}" and "${other.cluster.name}"; Proxmox cannot merge two clusters`,
    fix: "list the nodes of only one of these clusters",
  });
}

async function putTailmox(seat: Seat, hosts: readonly Seated[]): Promise<Seated[]> {
  const { options, ui } = seat;
  const without = hosts.filter(({ isReady }) => !isReady);
  if (without.length === 0) return [...hosts];
  const names = namesOf(without);
  const newer = await Promise.all(without.map(({ host }) => newerThere(host, options.version)));
  const plan: ShownPlan = {
    title: `Plan for ${names}`,
    steps: [
      {
        title: `install tailmox ${options.version} as ${PROGRAM}`,
        why: "each host runs its own setup, and shows its plan first",
      },
    ],
    losses: without.flatMap(({ name }, index) =>
      newer[index] === undefined
        ? []
        : `!! ${name} has a newer version of tailmox (${newer[index]}), which would be replaced.`,
    ),
    question: `Continue with ${names}?`,
  };
  if (!(await agreed(plan, options, ui))) {
    for (const { name } of without) seat.end(name, "dry run");
    ui.progress.note(`The remaining steps for ${names} can be planned only after tailmox is installed.`);
    return hosts.filter(({ isReady }) => isReady);
  }
  const copied = await seat.onAll(without, "copying tailmox", async (one) => {
    await copyProgram(one.host, one.program, options.version);
    return [one, `tailmox ${options.version} installed`];
  });
  return hosts.filter((one) => one.isReady || copied.includes(one));
}

/** Installs Tailscale and logs in, concurrently on all hosts that need it. */
async function joinTailnet(seat: Seat, hosts: readonly Seated[]): Promise<InTailnet[]> {
  const { options, ui } = seat;
  const isIn = (one: Seated): one is InTailnet => one.address !== undefined;
  const lacking = hosts.filter((one) => options.staging || !isIn(one));
  const flags = [...options.flags, "--staging", ...(options.staging ? [] : ["--web=none"])];
  const planned = await seat.onAll(lacking, "checking Tailscale", async (one, line) => {
    const end = await planOf(seat, one, line, flags);
    return [{ ...one, end }, end.plans.length === 0 ? "nothing to do" : "changes planned"];
  });
  const changing = planned.filter((one) => one.end.plans.length > 0 || !isIn(one));
  if (changing.length > 0 && !(await agreed(planFor(changing), options, ui))) {
    for (const { name } of changing) seat.end(name, "dry run");
    return hosts.filter(isIn);
  }
  const joined = await seat.onAll(changing, "Tailscale", async (one, line) => {
    await upThere(one.host, runOn(seat, one, line, flags));
    const address = await tailnetAddress(one.host, options.tag);
    if (address !== undefined) return [{ ...one, address }, `in the tailnet, ${address}`];
    throw new UserError("E_TAILSCALE_DOWN", `${one.name} has no address in the tailnet`, {
      likely: "Tailscale was stopped on that host a moment ago",
      fix: `check tailscale status on ${one.name}, then run the same command again`,
    });
  });
  return hosts.flatMap((one) => {
    if (seat.endOf(one.name).outcome === "failed") return [];
    return joined.find(({ name }) => name === one.name) ?? (isIn(one) ? one : []);
  });
}
