import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import type { PlannedStep } from "../../host/plan.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import { goesThroughTunnel, readMigration, setMigration } from "../../pve/datacenter.ts";
import { updateUplinks } from "../../state/records/bandwidth.ts";
import { formatRate, type Uplinks, withShaping, withUnshaped } from "../../state/uplinks.ts";
import { isPersistent, shapeNodes, unshapeNodes } from "./apply.ts";
import { type MigrationPlan, planMigration } from "./migration.ts";
import type { BandwidthFacts } from "./nodes.ts";
import { isShaped, type NodeUplink, wantedShaper } from "./shaper.ts";

/**
 * Shapes the traffic of every node that is not up to date, and routes migrations through the tailnet where that works.
 * The return value is the `result` of `--json`.
 */
export async function applyShaping(
  cluster: Cluster,
  facts: BandwidthFacts,
  flags: Consent & { readonly acceptRisk: readonly "qdisc"[] },
  ui: Ui,
): Promise<{ readonly outcome: "nothing to do" | "dry run" | "applied"; readonly notes: readonly string[] }> {
  const { here } = cluster;
  const { nodes, uplinks } = facts;
  const wanted = nodes.map((node) => ({ node, shaper: wantedShaper(node.host.name, uplinks) }));
  const known = wanted.flatMap(({ node, shaper }) => (shaper === undefined ? [] : [{ node, shaper }]));
  assertKnown(wanted.flatMap(({ node, shaper }) => (shaper === undefined ? [node.host.name] : [])));
  const foreign = foreignQdiscs(nodes, flags.acceptRisk[0]);
  const persistent = await Promise.all(known.map(({ node }) => isPersistent(node.host)));
  const todo = known.filter(
    ({ node }, index) => !isShaped(node.host.name, node, uplinks) || !persistent[index],
  );
  const migration = await planMigration(here, nodes);
  const notes =
    migration.kind === "left" ? [`Proxmox's migration setting is left unchanged: ${migration.why}.`] : [];
  if (todo.length === 0 && migration.kind !== "set") {
    // An interrupted undo must not be finished by the nodes.
    if (uplinks.toUnshape && !flags.dryRun) await updateUplinks(here, (now) => withShaping(now, true));
    return { outcome: "nothing to do", notes };
  }
  const plan = {
    command: "bandwidth apply",
    title: `Plan for ${nodes.length} nodes`,
    steps: planSteps(
      todo.map(({ node }) => node.host.name),
      uplinks,
      migration,
    ),
    losses: foreign.map(
      ({ host, qdisc }) => `The existing qdisc ${qdisc} on tailscale0 of ${host.name} will be removed.`,
    ),
  };
  if (!(await agreed(plan, flags, ui))) return { outcome: "dry run", notes };
  const warnings = await underLock(cluster, facts, ui, async () => {
    for (const { host, qdisc } of foreign) await removeQdisc(host, qdisc);
    const warnings = todo.length === 0 ? [] : await shapeNodes(todo, ui.progress);
    await updateUplinks(here, (now) => withShaping(now, true));
    if (migration.kind === "set") {
      // The old value is recorded first, so that undo knows it even if this run is interrupted.
      await updateUplinks(here, (now) => ({ migration: migration.from, ...now }));
      await setMigration(here, migration.to, "tailmox bandwidth undo");
    }
    return warnings;
  });
  return { outcome: "applied", notes: [...warnings, ...notes] };
}

function planSteps(hosts: readonly string[], known: Uplinks, migration: MigrationPlan): PlannedStep[] {
  const rates = hosts.map((name) => {
    const line = known.lines[name];
    return `${name} ${line ? formatRate(line.up) : "as measured for each link"}`;
  });
  const shaping = [
    {
      title: `give corosync priority, and limit tailnet traffic to slightly below the upload rate: ${rates.join(", ")}`,
      plainTitle: "give corosync priority, and limit tailnet traffic to the upload rate",
      why: "otherwise a single backup delays every change in /etc/pve by seconds",
    },
    {
      title: "use BBR for TCP between the nodes, with buffers sized for high latency",
      isSupporting: true,
      why: "with occasional packet loss, the default CUBIC leaves most of a high-latency link unused",
    },
  ];
  const through = {
    title: "send migrations and replication over the tailnet without SSH (migration: type=insecure)",
    plainTitle: "send migrations and replication without SSH, as Tailscale encrypts them",
    why: "Tailscale already encrypts this traffic",
  };
  return [...(hosts.length === 0 ? [] : shaping), ...(migration.kind === "set" ? [through] : [])];
}

function assertKnown(unknown: readonly string[]): void {
  if (unknown.length === 0) return;
  throw new UserError("E_BANDWIDTH_UNKNOWN", `the bandwidth of ${unknown.join(", ")} is unknown`, {
    likely: "it was never measured, or the node joined after the last measurement",
    fix: "run tailmox bandwidth measure on any node",
  });
}

/**
 * Lists the qdiscs of other programs, provided that they may be replaced. Throws E_BANDWIDTH_QDISC or E_TOOL_MISSING.
 */
function foreignQdiscs(nodes: readonly NodeUplink[], accepted: "qdisc" | undefined) {
  const bare = nodes.filter(({ shaping }) => shaping === "no tc").map(({ host }) => host.name);
  if (bare.length > 0) {
    throw new UserError("E_TOOL_MISSING", `the tc command is missing on ${bare.join(", ")}`, {
      likely: "the Debian package iproute2 is missing or damaged",
      fix: `on ${bare.join(", ")}: apt-get install --reinstall iproute2`,
    });
  }
  const foreign = nodes.flatMap(({ host, shaping }) =>
    typeof shaping === "object" ? [{ host, qdisc: shaping.foreign }] : [],
  );
  const [first] = foreign;
  if (!first || accepted === "qdisc") return foreign;
  throw new UserError(
    "E_BANDWIDTH_QDISC",
    `tailscale0 on ${first.host.name} already has a qdisc that tailmox did not set: ${first.qdisc}`,
    {
      likely: "a script or another program on that node shapes its traffic",
      fix: "remove it on that node with tc qdisc del dev tailscale0 root; or, to replace it, add --accept-risk qdisc",
    },
  );
}

/** Restores Proxmox's migration setting and removes the shapers. Throws E_BANDWIDTH_LEFT. */
export async function undoShaping(
  cluster: Cluster,
  facts: BandwidthFacts,
  flags: Consent,
  ui: Ui,
): Promise<"nothing to do" | "dry run" | "undone"> {
  const { here } = cluster;
  const { nodes, uplinks } = facts;
  const shaped = nodes.filter(({ shaping, shaper }) => shaping === "ours" || shaper !== undefined);
  const { migration, isShaping } = uplinks;
  if (shaped.length === 0 && migration === undefined && !isShaping) return "nothing to do";
  const offline = offlineNodes(facts);
  const hosts = shaped.map(({ host }) => host);
  const names = hosts.map(({ name }) => name).join(", ");
  const steps = [
    { title: hosts.length === 0 ? "turn traffic shaping off" : `remove traffic shaping from ${names}` },
    ...(migration === undefined
      ? []
      : [{ title: `restore Proxmox's migration setting to ${migration || "its default"}` }]),
  ];
  const plan = { command: "bandwidth undo", title: "Plan", steps, losses: [] };
  if (!(await agreed(plan, flags, ui))) return "dry run";
  const left = await underLock(cluster, facts, ui, async () => {
    // This comes first, or a node that is still shaped would turn it on again for all.
    const all = hosts.map(({ name }) => name);
    await updateUplinks(here, (now) => withShaping(now, false, [...all, ...offline]));
    if (migration !== undefined) {
      // A setting that somebody has chosen since then is left alone.
      if (goesThroughTunnel(await readMigration(here))) {
        await setMigration(here, migration, "tailmox bandwidth apply");
      }
      await updateUplinks(here, ({ migration: _, ...rest }) => rest);
    }
    const failed = await unshapeNodes(hosts);
    const done = all.filter((name) => !failed.includes(name));
    await updateUplinks(here, (now) => withUnshaped(now, done));
    return failed;
  });
  if (left.length > 0) {
    throw new UserError("E_BANDWIDTH_LEFT", `traffic shaping is still active on ${left.join(", ")}`, {
      likely: "the SSH connection was interrupted",
      fix: "each node tries again within 5 minutes; tailmox bandwidth undo --help lists the manual steps",
    });
  }
  return "undone";
}

export function offlineNodes({ roster, nodes }: BandwidthFacts): string[] {
  return roster.hosts.flatMap(({ name }) => (nodes.some(({ host }) => host.name === name) ? [] : name));
}

function removeQdisc(host: Host, qdisc: string): Promise<unknown> {
  const change = { what: `remove the qdisc ${qdisc}`, undo: "rerun the program that set it" };
  const argv = ["tc", "qdisc", "del", "dev", "tailscale0", "root"] as const;
  return host.change(change, (writer) => writer.run(argv, { timeoutMs: 20_000 }));
}

/** Shaping changes the path of corosync's traffic, so it must not overlap with a join or a tuning. */
function underLock<T>(
  cluster: Cluster,
  { roster, nodes }: BandwidthFacts,
  { progress }: Ui,
  work: () => Promise<T>,
): Promise<T> {
  return cluster.withLock("is changing the traffic shaping", work, {
    waitMs: 300_000,
    onProgress: progress.note,
    reached: nodes.map(({ host }) => host),
    address: roster.hosts.find(({ here }) => here)?.address ?? "",
  });
}
