import { readMembership } from "../../cluster/membership.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import type { ShownPlan } from "../../host/plan.ts";
import { copyProgram, hasProgram, newerThere, otherCopies, programFor } from "../../host/program.ts";
import { PROGRAM } from "../../host/programs.ts";
import { agreed, type Phase } from "../../host/ui.ts";
import { formatMembership } from "../../links/index.ts";
import { readLocalNode } from "../../pve/node.ts";
import { isSameCluster } from "../../pve/types.ts";
import { readConnection, readTailnet } from "../../tailnet/cli/tailnet.ts";
import { tryReadCluster } from "../own-cluster.ts";
import { planTailnetRules } from "../up/firewall.ts";
import { siteAdvice } from "../up/site.ts";
import { formCluster } from "./form-cluster.ts";
import {
  type Controller,
  type ControllerOptions,
  type ControllerResult,
  type ControllerUi,
  createController,
  type InTailnet,
  namesOf,
  planFor,
  planOf,
  type RemoteHost,
  runOn,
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
  ui: ControllerUi,
): Promise<ControllerResult> {
  const controller = createController(options, ui);
  const hosts = await reachAll(controller, here, connections);
  ui.progress.note(...(await Promise.all(hosts.map(({ host }) => otherCopies(host)))).flat());
  assertOneCluster(hosts);
  const ready = await installTailmox(controller, hosts);
  const inTailnet = await joinTailnet(controller, ready);
  if (!options.staging) await formCluster(controller, inTailnet);
  else if (!options.dryRun) for (const { name } of inTailnet) controller.end(name, "staged");
  const members = hosts.filter(({ name }) => !["failed", "dry run"].includes(controller.endOf(name).outcome));
  const clusters = await Promise.all(members.map(({ host }) => tryReadCluster(host)));
  const node = members[clusters.findIndex(Boolean)]?.host;
  return {
    hosts: controller.ends(),
    cluster: clusters.find(Boolean),
    sites: node ? await siteAdvice(node) : [],
  };
}

/** Logs in to all hosts at once, and then one by one to those for which ssh has to prompt the user. */
async function reachAll(controller: Controller, here: Host, connections: Connections): Promise<RemoteHost[]> {
  const { options, ui } = controller;
  const asking: Target[] = [];
  const inspect = async (target: Target, phase: Phase): Promise<readonly [RemoteHost, string]> => {
    const host = here.other(await connections.open(target));
    // An earlier run may still be going on there. It has to finish first, because facts read during a join are
    // unreliable.
    phase.update("waiting for any running tailmox command");
    await host.run([PROGRAM, "attach", "--json"], { timeoutMs: options.upMs });
    phase.update("checking this host");
    const node = await readLocalNode(host);
    const [membership, address] = [await readMembership(host), await tailnetAddress(host, options.tag)];
    const alone = membership.kind === "standalone" && address !== undefined ? [node] : [];
    const rules = await planTailnetRules(host, await readTailnet(host), alone, options.tag);
    const isFiltered = rules.steps.length > 0;
    const program = await programFor(host);
    const isReady = await hasProgram(host, program);
    const is =
      membership.kind === "member" ? `in "${membership.cluster.name}"` : formatMembership(membership);
    const message = `${node.name}, Proxmox VE ${node.pve.version}, ${is}`;
    return [{ name: target.name, host, node, membership, address, program, isReady, isFiltered }, message];
  };
  const reached = await controller.onAll<Target, RemoteHost | undefined>(
    options.targets,
    "logging in",
    async (target, phase) => {
      try {
        return await inspect(target, phase);
      } catch (error) {
        if (!ui.ask || !needsPerson(error)) throw error;
        asking.push(target);
        phase.absent("SSH needs your input");
        return [undefined, ""];
      }
    },
  );
  for (const target of asking) {
    ui.progress.note(`SSH prompt for ${target.name}:`);
    await connections.ask(target);
  }
  // The connections are open now.
  const all = [...reached, ...(await controller.onAll(asking, "logging in", inspect))];
  return options.targets.flatMap(({ name }) => all.find((one) => one?.name === name) ?? []);
}

/** Returns the tailnet address if the host is logged in with the tag. */
async function tailnetAddress(host: Host, tag: string): Promise<string | undefined> {
  const tailnet = await readConnection(host);
  return tailnet?.status.self.tags.includes(tag) ? tailnet.address : undefined;
}

/** Refuses hosts from two clusters, because it is unclear which is meant. A provisional cluster does not count. */
function assertOneCluster(hosts: readonly RemoteHost[]): void {
  const established = hosts.flatMap(({ name, membership }) =>
    membership.kind === "member" && !membership.cluster.provisional
      ? [{ name, cluster: membership.cluster }]
      : [],
  );
  const [first] = established;
  const other = first && established.find(({ cluster }) => !isSameCluster(cluster, first.cluster));
  if (!first || !other) return;
  throw new UserError("E_SEVERAL_CLUSTERS", `${first.name} and ${other.name} are in different clusters`, {
    likely: `"${first.cluster.name}" and "${other.cluster.name}"; Proxmox cannot merge two clusters`,
    fix: "list the nodes of only one of these clusters",
  });
}

async function installTailmox(controller: Controller, hosts: readonly RemoteHost[]): Promise<RemoteHost[]> {
  const { options, ui } = controller;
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
    for (const { name } of without) controller.end(name, "dry run");
    ui.progress.note(`The remaining steps for ${names} can be planned only after tailmox is installed.`);
    return hosts.filter(({ isReady }) => isReady);
  }
  const copied = await controller.onAll(without, "copying tailmox", async (one) => {
    await copyProgram(one.host, one.program, options.version);
    return [one, `tailmox ${options.version} installed`];
  });
  return hosts.filter((one) => one.isReady || copied.includes(one));
}

/** Installs Tailscale and logs in, concurrently on all hosts that need it. */
async function joinTailnet(controller: Controller, hosts: readonly RemoteHost[]): Promise<InTailnet[]> {
  const { options, ui } = controller;
  const isIn = (one: RemoteHost): one is InTailnet => one.address !== undefined;
  const lacking = hosts.filter((one) => options.staging || !isIn(one) || one.isFiltered);
  const flags = [...options.flags, "--staging", ...(options.staging ? [] : ["--web=none", "--web-later"])];
  const planned = await controller.onAll(lacking, "checking Tailscale", async (one, phase) => {
    // Without --staging, a dry run ends at the same plan, and first checks all that a host needs for a cluster.
    const end = await planOf(controller, one, phase, options.staging ? flags : options.flags);
    return [{ ...one, end }, end.plans.length === 0 ? "nothing to do" : "changes planned"];
  });
  const changing = planned.filter((one) => one.end.plans.length > 0 || !isIn(one));
  if (changing.length > 0 && !(await agreed(planFor(changing), options, ui))) {
    for (const { name } of changing) controller.end(name, "dry run");
    return hosts.filter(isIn);
  }
  const joined = await controller.onAll(changing, "Tailscale", async (one, phase) => {
    await upThere(one.host, runOn(controller, one, phase, flags));
    const address = await tailnetAddress(one.host, options.tag);
    if (address !== undefined) return [{ ...one, address }, `in the tailnet, ${address}`];
    throw new UserError("E_TAILSCALE_DOWN", `${one.name} has no address in the tailnet`, {
      likely: "Tailscale was stopped on that host a moment ago",
      fix: `check tailscale status on ${one.name}, then run the same command again`,
    });
  });
  return hosts.flatMap((one) => {
    if (controller.endOf(one.name).outcome === "failed") return [];
    return joined.find(({ name }) => name === one.name) ?? (isIn(one) ? one : []);
  });
}
