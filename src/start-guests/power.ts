/** Starts and stops this node's guests at the owner's request. With quorum, that is what `qm` and `pct` do. */

import type { Cluster } from "../cluster/cluster.ts";
import { resolveGuests } from "../cluster/names.ts";
import { throwAll, UserError } from "../errors.ts";
import { waitFor } from "../host/run.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { isSet, startupOf } from "../pve/guests/config.ts";
import { byBootOrder, type GuestSetup, readSetups } from "../pve/guests/guest.ts";
import { order } from "../pve/guests/guests.ts";
import { lacksQuorum } from "../pve/membership.ts";
import { allowGuests, whyModuleUnfit, withModule } from "../quorum/no-quorum/module.ts";
import { readNeeded } from "../state/records/no-quorum.ts";
import { unfitError } from "./fit.ts";
import { askNodes, whyNotNow } from "./witnesses.ts";

export type PowerAction = "start" | "shutdown" | "reboot" | "stop";

interface PowerOptions extends Consent {
  readonly action: PowerAction;
  /** VMIDs or names. */
  readonly guests: readonly string[];
}

interface PowerResult {
  readonly outcome: "changed" | "nothing to do" | "dry run";
  readonly hasQuorum: boolean;
  /** The VMIDs of the guests that were not yet as requested. */
  readonly guests: readonly string[];
}

const VERBS = { start: "start", shutdown: "shut down", reboot: "reboot", stop: "power off" } as const;

export async function powerGuests(cluster: Cluster, options: PowerOptions, ui: Ui): Promise<PowerResult> {
  const { here } = cluster;
  const { action } = options;
  const starts = action === "start" || action === "reboot";
  const named = await readOwnGuests(cluster, options);
  const runs = await Promise.all(named.map((guest) => cluster.guests.isRunning(here, guest)));
  // A second run completes a reboot that was interrupted after the shutdown.
  const guests = named.filter((_, index) => action === "reboot" || runs[index] !== starts);
  const hasQuorum = !(await lacksQuorum(here));
  const result = { hasQuorum, guests: guests.map(({ id }) => id) };
  if (guests.length === 0) return { outcome: "nothing to do", ...result };
  // Rebooting a router costs the quorum that its start would need.
  const needed = await readNeeded(here);
  const usesModule = !hasQuorum || (action === "reboot" && guests.some(({ id }) => needed.includes(id)));
  if (usesModule) await assertPossible(cluster, starts ? guests : [], ui);
  const steps = (starts ? guests : guests.toReversed()).map((guest) =>
    powerStep(cluster, guest, action, usesModule),
  );
  const cutOff = starts ? [] : guests.filter(({ id }) => needed.includes(id));
  const plan = {
    command: `guest ${action} ${result.guests.join(" ")}`,
    title: `Plan for ${here.name}${hasQuorum ? "" : ", which has no quorum"}`,
    steps,
    losses: [
      ...(hasQuorum ? [] : outageNotes(action, guests)),
      ...(action === "stop" ? ["!! Whatever a guest has not written to its disks is lost."] : []),
      ...cutOff.map(
        ({ title }) =>
          `!! Without ${title}, you may be able to reach ${here.name} only from its LAN or its console.`,
      ),
    ],
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  if (usesModule) await allowGuests(here, guests);
  await applySteps(here, steps, ui.progress);
  return { outcome: "changed", ...result };
}

async function readOwnGuests(
  { here, config }: Cluster,
  { action, guests }: PowerOptions,
): Promise<GuestSetup[]> {
  const [files, ids] = await Promise.all([config(), resolveGuests(here, guests)]);
  const named = await readSetups(files, ids);
  throwAll(
    named.flatMap(({ id, tool, title, home, ha }) => {
      if (home !== here.name)
        return new UserError("E_GUEST_REFUSED", `${title} belongs to ${home}`, {
          likely: "this command acts only on the guests of the node that it runs on",
          fix: `run it on ${home}. If that node is down: tailmox help failover`,
        });
      if (ha === undefined) return [];
      return new UserError("E_GUEST_REFUSED", `HA manages ${title}`, {
        likely: "HA decides where it runs, and starts it on another node if this one has no quorum",
        fix: `with quorum, on the node that has the guest: ${tool} ${action} ${id}`,
      });
    }),
  );
  return named.sort(byBootOrder);
}

async function assertPossible(
  cluster: Cluster,
  starting: readonly GuestSetup[],
  { progress }: Ui,
): Promise<void> {
  const { here } = cluster;
  if (starting.length > 0) progress.note("Asking the other nodes where the guests are (up to 20 s).");
  const [unfit, views] = await Promise.all([
    whyModuleUnfit(here),
    starting.length > 0 ? askNodes(cluster) : [],
  ]);
  if (unfit) throw unfitError(here.name, unfit);
  const refusals = starting.map(async (guest) => {
    const likely = await whyNotNow(here, guest, views);
    const fix = `wait until ${here.name} has quorum; tailmox doctor says what is missing for that`;
    return likely
      ? [new UserError("E_GUEST_REFUSED", `${guest.title} cannot start without quorum`, { likely, fix })]
      : [];
  });
  throwAll((await Promise.all(refusals)).flat());
}

function outageNotes(action: PowerAction, guests: readonly GuestSetup[]): string[] {
  if (action === "start")
    return [
      "!! A guest that has been failed over meanwhile runs at both sites until they meet. It is then stopped here, and its changes are saved, but not merged.",
    ];
  return action !== "reboot" && guests.some((guest) => isSet(guest, "onboot"))
    ? [
        'If this node has had no quorum since it booted, Proxmox starts the guests with "Start at boot" when quorum returns.',
      ]
    : [];
}

function powerStep(
  { here, guests }: Cluster,
  guest: GuestSetup,
  action: PowerAction,
  usesModule: boolean,
): Step {
  const { downS } = startupOf(guest);
  const perform = async (verb: Exclude<PowerAction, "reboot">) => {
    const isDone = async () => (await guests.isRunning(here, guest)) === (verb === "start");
    if (await isDone()) return;
    const options = verb === "shutdown" ? ["--timeout", String(downS)] : [];
    const argv = usesModule
      ? withModule(guest, verb, ...options)
      : ([guest.tool, verb, guest.id, ...options] as const);
    await order(here, argv, downS * 1_000 + 600_000);
    if (await waitFor(10_000, 1_000, isDone)) return;
    throw new UserError("E_GUEST_FAILED", `${guest.title} did not ${VERBS[verb]}`, {
      likely: `${guest.tool} reported success, but the guest's state is as before`,
      fix: `see its tasks: pvenode task list --vmid ${guest.id}`,
    });
  };
  return {
    name: `guest ${guest.id}`,
    title: `${VERBS[action]} ${guest.title}`,
    usually: "usually 5-30 s",
    async do() {
      if (action === "reboot") await perform("shutdown");
      await perform(action === "reboot" ? "start" : action);
      return action === "start" || action === "reboot" ? "running" : "stopped";
    },
  };
}
