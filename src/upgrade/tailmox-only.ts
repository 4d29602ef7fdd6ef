/**
 * `tailmox upgrade --tailmox-only` brings all nodes to one version of tailmox: that of this node, or a newer one from
 * this node's apt repository. That restarts neither corosync nor a guest, so it needs no healthy cluster and no
 * checkpoint. This node is updated first, because the others may need its package.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { plannedOffline } from "../cluster/inspection/votes.ts";
import { afterChanges } from "../errors.ts";
import type { Host } from "../host/host.ts";
import { hasProgram } from "../host/program.ts";
import { PROGRAM } from "../host/programs.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { VERSION } from "../version.ts";
import type { UpgradeUi } from "./context.ts";
import { inspectNodes } from "./health.ts";
import { canSend, type Installation, installTailmox, readInstallation, type Source } from "./tailmox.ts";
import type { UpgradeOptions, UpgradeResult } from "./upgrade.ts";

interface Found extends Installation {
  readonly name: string;
  readonly host: Host;
}

interface Decision {
  readonly node: Found;
  /** It is missing if the node is left as it is. */
  readonly source?: Source;
  /** Why the node is not up to date afterwards. */
  readonly reason?: string;
}

export async function upgradeTailmox(
  cluster: Cluster,
  options: Pick<UpgradeOptions, "command" | "yes" | "dryRun">,
  ui: UpgradeUi,
): Promise<UpgradeResult> {
  const { here } = cluster;
  const phase = ui.progress.phase("Updates", "checking tailmox on all nodes");
  const { own, others, away, unreached } = await findNodes(cluster);
  const offered = own.isHeld || own.unfinished.length > 0 ? [] : (own.offered ?? []);
  const version = [VERSION, ...offered].toSorted(Bun.semver.order).at(-1) ?? VERSION;
  const decisions = await decideAll(own, others, version);
  const due = decisions.flatMap(({ node, source }) => (source ? [{ node, source }] : []));
  phase.ok(
    due.length === 0 ? "none" : `tailmox ${version} for ${due.map(({ node }) => node.name).join(", ")}`,
  );

  const unreadable = own.offered ? [] : ["its tailmox repository cannot be read (see apt-get update)"];
  const notUpToDate = [
    ...decisions.map(({ node, reason }) => ({
      name: node.name,
      reasons: [...(reason === undefined ? [] : [reason]), ...(node === own ? unreadable : [])],
    })),
    ...unreached,
  ].filter(({ reasons }) => reasons.length > 0);
  const end = (outcome: UpgradeResult["outcome"]): UpgradeResult => ({
    outcome,
    hosts: due.map(({ node }) => ({
      name: node.name,
      outcome: outcome === "dry run" ? "planned" : "updated",
      // As for all packages, the versions are in dpkg's form.
      packages: [
        { name: "tailmox", from: node.packaged?.replace("-", "~") ?? null, to: version.replace("-", "~") },
      ],
    })),
    away,
    notUpToDate,
  });
  if (due.length === 0) return end("nothing to do");

  const sources = {
    repository: "from its apt repository",
    package: `as a package from ${own.name}`,
    executable: "as a plain executable",
  };
  const steps = due.map(
    ({ node, source }): Step => ({
      name: node.name,
      title: `${node.name}: install tailmox ${version} ${sources[source]}`,
      why: describe(node, version),
      usually: "usually under 1 min",
      do: async (_, onProgress) => {
        const again = "tailmox upgrade --tailmox-only";
        await installTailmox(here, node.host, { source, version, again }, onProgress);
        return `installed ${version}`;
      },
    }),
  );
  const plan = {
    command: options.command,
    title: "Plan: update tailmox, one node at a time",
    steps,
    losses: ["No other package is updated. corosync, Tailscale and the guests keep running."],
  };
  if (!(await agreed(plan, options, ui))) return end("dry run");
  await applySteps(here, steps, ui.progress).catch((error: unknown) => {
    throw ui.gate.passed === 0 ? error : afterChanges(error, "E_UPGRADE");
  });
  return end("upgraded");
}

async function findNodes(cluster: Cluster) {
  const facts = await inspectNodes(cluster);
  const away = plannedOffline(facts).map(({ name }) => name);
  const names = facts.members
    .filter(({ name, here }) => !here && !away.includes(name))
    .map(({ name }) => name);
  const reached = [...(await cluster.tryNodes(names))];
  const read = async (name: string, host: Host): Promise<Found> => ({
    name,
    host,
    ...(await readInstallation(host, true)),
  });
  const [own, ...others] = await Promise.all([
    read(await cluster.ownName(), cluster.here),
    ...reached.flatMap(([name, node]) => (node.kind === "host" ? [read(name, node.host)] : [])),
  ]);
  const unreached = reached.flatMap(([name, node]) =>
    node.kind === "host"
      ? []
      : [{ name, reasons: ["it is unreachable; run this command again when it is back"] }],
  );
  return { own, others, away, unreached };
}

async function decideAll(own: Found, others: readonly Found[], version: string): Promise<Decision[]> {
  const first = decide(own, own, version, false);
  const sender = first.source === "repository" ? { ...own, version, packaged: version } : own;
  // Two builds of a release can have the same version. Then the one that this node already has wins.
  const { stdout } = await own.host.run(["sha256sum", PROGRAM], { timeoutMs: 60_000 });
  const program = { path: PROGRAM, sha256: stdout.split(" ")[0] ?? "" };
  const isOtherBuild = async (node: Found) =>
    node.version === version && canSend(own, node, version) && !(await hasProgram(node.host, program));
  const rest = others.map(async (node) => decide(node, sender, version, await isOtherBuild(node)));
  return [first, ...(await Promise.all(rest))];
}

function decide(node: Found, sender: Found, version: string, isOtherBuild: boolean): Decision {
  const newer = [node.version, node.packaged].find((has) => has && Bun.semver.order(has, version) > 0);
  if (newer)
    return { node, reason: `it has ${newer}, which is newer than ${version}; run this command there` };
  if (node.version === version && node.packaged === version && !isOtherBuild) return { node };
  if (node.isHeld) return { node, reason: "apt keeps back tailmox (see apt-mark showhold)" };
  // apt would finish them, and they could restart anything.
  if (node.unfinished.length > 0)
    return { node, reason: `${node.unfinished.join(", ")} is half installed; run tailmox upgrade` };
  if (node.offered?.includes(version) && !isOtherBuild) return { node, source: "repository" };
  if (canSend(sender, node, version)) return { node, source: "package" };
  if (sender.architecture !== node.architecture)
    return { node, reason: `it needs the package for ${node.architecture}; run install.sh there` };
  const reason = `dpkg does not know its tailmox; run install.sh on ${sender.name}, then this command again`;
  return node.version === version ? { node, reason } : { node, source: "executable", reason };
}

function describe({ version: has, packaged }: Found, version: string): string {
  if (has === undefined) return "it has no tailmox";
  if (has !== version) return `it has ${has}`;
  return packaged === version ? "it has another build of this version" : "dpkg does not know its version";
}
