import { z } from "zod";
import { typedCommand } from "../cli/argv.ts";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { bridgePairs, riskFlag } from "../cli/flags.ts";
import { type CommandContext, changeHere, type Done, DRY_RUN, openOwnCluster } from "../cli/run.ts";
import { cardReport } from "../cluster/guests/reach.ts";
import { resolveGuests, resolveNode } from "../cluster/names.ts";
import { afterChanges, UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import { applySteps } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { orStaying } from "../migrate/arrival.ts";
import { planMigrations } from "../migrate/migrate.ts";
import { findMigrations, type MigrationRequest } from "../migrate/plan.ts";
import { rateFlag } from "../state/uplinks.ts";

export const migrateCommand = defineCommand({
  name: "migrate",
  summary: "Migrate guests to another node with minimal downtime.",
  args: "[VMID... NODE]",
  flags: {
    all: ["--all", "instead of VMIDs: all guests that are not on NODE"],
    from: ["--from <NODE>", "with --all: only the guests of this node", z.string().optional()],
    restart: ["--restart", "shut down and restart the guests, even if they could migrate live"],
    limitMbit: [
      "--rate <RATE>",
      "limit the rate for memory and whole disks, such as 50mbit",
      rateFlag.optional(),
    ],
    bridgeMap: [
      "--map-bridge <OLD=NEW...>",
      "plug the cards on OLD into the bridge NEW of another site, instead of isolating them",
      bridgePairs,
    ],
    acceptRisk: riskFlag({
      memory: "migrate although NODE has too little free memory",
    }),
    ...changeFlags,
  },
  help: `Sends the latest changes while the guest is still running. A VM then migrates
live if the link speed is known (from tailmox bandwidth or --rate) and its
memory can be sent within 5 min. Other guests are shut down and restarted on
NODE. A guest without a replica on NODE gets an initial sync first, and a guest
that does not start there is migrated back.

A guest on LVM-thin always restarts, and its snapshots stay behind as saved
data. Disks that cannot be replicated are copied in full by Proxmox.

If a guest has failed over from NODE, the settings and disks that the failover
left out are restored, which needs a restart. This also works for a guest that
is on NODE already. tailmox failback does this for all failed-over guests.

With tailmox network enabled, a guest keeps its address at another site.

After an interruption, run the same command again. More: tailmox help migrate

Examples:
  tailmox migrate 104 pve1 --dry-run
  tailmox migrate 100 104 pve1
  tailmox migrate --all --from pve1 pve2`,
  async run(flags, args) {
    if (flags.all ? args.length !== 1 : args.length < 2 || flags.from !== undefined) {
      const what =
        flags.from && !flags.all
          ? "--from needs --all"
          : "give one or more VMIDs or --all, followed by the target node";
      throw new UserError("E_USAGE", what, {
        likely: "the usual form is: tailmox migrate 100 104 pve1",
        fix: "tailmox migrate --help",
      });
    }
    return changeHere("tailmox migrate", flags, async (context) => {
      const { host } = context;
      const request = {
        ...flags,
        guests: flags.all ? "all" : await resolveGuests(host, args.slice(0, -1)),
        target: await resolveNode(host, args.at(-1) ?? ""),
        from: flags.from && (await resolveNode(host, flags.from)),
        restore: true,
        overcommit: flags.acceptRisk.includes("memory"),
      } as const;
      return migrate(request, context);
    });
  },
});

async function migrate(
  request: MigrationRequest & { yes: boolean; dryRun: boolean },
  context: CommandContext,
): Promise<Done> {
  const { target } = request;
  const { gate, screen } = context;
  const cluster = await openOwnCluster(context);
  const phase = screen.phase("Guests", "checking both nodes");
  const { migrations, left } = await findMigrations(cluster, request);
  phase[left.length > 0 ? "warn" : "ok"](`${migrations.length} to migrate`);
  screen.note(...left.map(({ guest, why }) => `!! ${guest.title} is not migrated: ${why}`));
  const plan = await planMigrations(cluster, migrations, request);
  let guests = migrations
    .filter((one) => !plan.later.includes(one))
    .map(({ guest, way, cards = [] }) => ({
      guest: guest.id,
      from: guest.home,
      way,
      network: cards.map(cardReport),
    }));
  const staying = [
    ...left,
    ...plan.later.map(({ guest }) => ({
      guest,
      why: "its initial sync is in progress (see tailmox replicate)",
    })),
  ].map(({ guest, why }) => ({ guest: guest.id, why }));
  const done = (outcome: string, line: string) => ({
    outcome,
    result: { outcome, target, guests, left: staying, unrouted: plan.unrouted },
    lines: ["", line],
  });
  if (migrations.length > 0 && !(await agreed({ ...plan, command: typedCommand() }, request, context)))
    return done("dry run", DRY_RUN);
  const moves = plan.moves.map(({ migration: { guest }, step }) =>
    orStaying(step, ({ likely }) => {
      guests = guests.filter((one) => one.guest !== guest.id);
      staying.push({ guest: guest.id, why: likely });
    }),
  );
  await applySteps(cluster.here, [...plan.before, ...moves, ...plan.after], screen).catch(
    (error: unknown) => {
      throw gate.passed === 0 ? error : afterChanges(error, "E_GUEST_FAILED");
    },
  );
  const ended =
    guests.length > 0
      ? done("moved", `Migrated to ${target}: ${formatGuests(guests.map(({ guest }) => guest))}.`)
      : done("nothing to do", "No guest was migrated.");
  if (staying.length === 0) return ended;
  // A script that powers the node off next must not take this for success.
  const failure = new UserError(
    "E_MOVE",
    `${formatGuests(staying.map(({ guest }) => guest))} did not migrate`,
    {
      likely: staying.map(({ guest, why }) => `${guest}: ${why}`).join("\n"),
      fix: `for details: tailmox migrate ${staying[0]?.guest} ${target} --dry-run`,
    },
  );
  return { ...ended, failure };
}
