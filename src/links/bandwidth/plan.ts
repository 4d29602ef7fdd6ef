import type { CommandContext, Done } from "../../cli/run.ts";
import { UserError } from "../../errors.ts";
import { wrap } from "../../format.ts";
import type { Host } from "../../host/host.ts";
import { agreed } from "../../host/ui.ts";
import { withClusterLock } from "../../pve/lock.ts";
import { isShared, type NodeUplink, wantedShaper, writeUplinks } from "../../pve/state/bandwidth.ts";
import { formatRate, type Uplinks } from "../../pve/uplinks.ts";
import { isKept, shapeMembers, unshapeMembers } from "./apply.ts";
import {
  goesThroughTunnel,
  type MigrationPlan,
  planMigration,
  readMigration,
  setMigration,
} from "./migration.ts";
import { type ChangeFlags, dryRun, type Found, ui } from "./nodes.ts";

export async function applyLines(
  { here, roster, members, lines }: Found,
  flags: ChangeFlags & { readonly acceptRisk: readonly "qdisc"[] },
  place: CommandContext,
): Promise<Done> {
  const wanted = members.map((member) => ({ member, shaper: wantedShaper(member.host.name, lines) }));
  const known = wanted.flatMap(({ member, shaper }) => (shaper === undefined ? [] : [{ member, shaper }]));
  assertKnown(wanted.flatMap(({ member, shaper }) => (shaper === undefined ? [member.host.name] : [])));
  const foreign = foreignQdiscs(members, flags.acceptRisk[0]);
  const kept = await Promise.all(members.map(async ({ host }) => ((await isKept(host)) ? host.name : "")));
  const isDone = (member: NodeUplink) =>
    isShared(member.host.name, member, lines) && kept.includes(member.host.name);
  const todo = known.filter(({ member }) => !isDone(member));
  const migration = await planMigration(here, members);
  const notes =
    migration.kind === "left" ? [`Proxmox's migration setting is left unchanged: ${migration.why}.`] : [];
  if (todo.length === 0 && migration.kind !== "set") {
    const result = { outcome: "nothing to do", notes };
    return {
      outcome: "nothing to do",
      result,
      lines: ["", "Nothing to do: traffic shaping is active on every node.", ...notes],
    };
  }
  const plan = {
    command: "bandwidth apply",
    title: `Plan for ${members.length} nodes`,
    steps: planSteps(
      todo.map(({ member }) => member.host.name),
      lines,
      migration,
    ),
    losses: foreign.map(
      ({ host, qdisc }) => `The existing qdisc ${qdisc} on tailscale0 of ${host.name} will be removed.`,
    ),
  };
  if (!(await agreed(plan, flags, ui(place)))) return dryRun(notes);
  const said = await underLock({ here, roster, members }, place, async () => {
    for (const { host, qdisc } of foreign) await removeQdisc(host, qdisc);
    const words = todo.length === 0 ? [] : await shapeMembers(todo, place.screen);
    if (migration.kind === "set") {
      // First, so that undo knows it, should this be cut off in between.
      await writeUplinks(here, { migration: migration.from, ...lines });
      await setMigration(here, migration.to, "tailmox bandwidth undo");
    }
    return words;
  });
  const all = [...said, ...notes];
  const closing = "Traffic shaping is active on every node. To undo: tailmox bandwidth undo";
  const shown = all.flatMap((line) => wrap(`!! ${line}`, "", "   "));
  return { outcome: "applied", result: { outcome: "applied", notes: all }, lines: ["", ...shown, closing] };
}

function planSteps(
  hosts: readonly string[],
  { lines }: Uplinks,
  migration: MigrationPlan,
): { title: string; why?: string }[] {
  const rates = hosts.map((name) => `${name} ${formatRate(lines[name]?.up ?? 0)}`);
  const shaping = [
    {
      title: `give corosync priority, and limit tailnet traffic to slightly below the upload rate: ${rates.join(", ")}`,
      why: "otherwise a single backup delays every change in /etc/pve by seconds",
    },
    {
      title: "use BBR for TCP between the nodes, with buffers sized for high latency",
      why: "with occasional packet loss, the default CUBIC leaves most of a high-latency link unused",
    },
  ];
  const through = {
    title: "send migrations and replication over the tailnet without SSH (migration: type=insecure)",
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

/** What others have set, where that may be replaced. Throws E_BANDWIDTH_QDISC and E_TOOL_MISSING. */
function foreignQdiscs(members: readonly NodeUplink[], accepted: "qdisc" | undefined) {
  const bare = members.filter(({ shaping }) => shaping === "no tc").map(({ host }) => host.name);
  if (bare.length > 0) {
    throw new UserError("E_TOOL_MISSING", `the tc command is missing on ${bare.join(", ")}`, {
      likely: "the Debian package iproute2 is missing or damaged",
      fix: `on ${bare.join(", ")}: apt-get install --reinstall iproute2`,
    });
  }
  const foreign = members.flatMap(({ host, shaping }) =>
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

export async function undoLines(
  { here, roster, members, lines }: Found,
  flags: ChangeFlags,
  place: CommandContext,
) {
  const shaped = members.filter(({ shaping, shaper }) => shaping === "ours" || shaper !== undefined);
  const { migration, ...kept } = lines;
  if (shaped.length === 0 && migration === undefined) {
    const outcome = "nothing to do";
    return {
      outcome,
      result: { outcome },
      lines: ["", "Nothing to do: tailmox is not shaping traffic on any node."],
    };
  }
  const hosts = shaped.map(({ host }) => host);
  const names = hosts.map(({ name }) => name).join(", ");
  const steps = [
    ...(hosts.length === 0 ? [] : [{ title: `remove traffic shaping from ${names}` }]),
    ...(migration === undefined
      ? []
      : [{ title: `restore Proxmox's migration setting to ${migration || "its default"}` }]),
  ];
  const plan = { command: "bandwidth undo", title: "Plan", steps, losses: [] };
  if (!(await agreed(plan, flags, ui(place)))) return dryRun();
  const left = await underLock({ here, roster, members }, place, async () => {
    if (migration !== undefined) {
      // Somebody who has chosen another one since keeps it.
      if (goesThroughTunnel(await readMigration(here))) {
        await setMigration(here, migration, "tailmox bandwidth apply");
      }
      await writeUplinks(here, kept);
    }
    return unshapeMembers(hosts);
  });
  if (left.length > 0) {
    throw new UserError("E_BANDWIDTH_LEFT", `traffic shaping is still active on ${left.join(", ")}`, {
      likely: "the SSH connection was interrupted",
      fix: "run tailmox bandwidth undo again; tailmox bandwidth undo --help lists the manual steps",
    });
  }
  const closing = "Traffic shaping has been removed from all nodes. The recorded rates are kept.";
  return { outcome: "undone", result: { outcome: "undone" }, lines: ["", closing] };
}

function removeQdisc(host: Host, qdisc: string): Promise<unknown> {
  const change = { what: `remove the qdisc ${qdisc}`, undo: "rerun the program that set it" };
  const argv = ["tc", "qdisc", "del", "dev", "tailscale0", "root"] as const;
  return host.change(change, (writer) => writer.run(argv, { timeoutMs: 20_000 }));
}

/** While a host joins, or timers change, nobody else touches the ring's way. */
function underLock<T>(
  { here, roster, members }: Pick<Found, "here" | "roster" | "members">,
  { screen }: CommandContext,
  work: () => Promise<T>,
): Promise<T> {
  const [first] = [...roster.hosts].sort((a, b) => (a.nodeid ?? 0) - (b.nodeid ?? 0));
  const keeper = members.find(({ host }) => host.name === first?.name)?.host ?? here;
  const address = roster.hosts.find((host) => host.here)?.address ?? "";
  const holder = { name: here.name, address, work: "is changing the traffic shaping" };
  const doing = (words: string) => screen.note(words);
  return withClusterLock(keeper, holder, { waitMs: JOINS_MS, doing }, work);
}

/** How long to wait for hosts that are joining. */
const JOINS_MS = 300_000;
