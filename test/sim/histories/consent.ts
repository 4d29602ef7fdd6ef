import { basename } from "node:path";
import { linesBelow } from "../../../src/host/plan.ts";
import type { Ui } from "../../../src/host/ui.ts";
import type { Invocation } from "./commands.ts";
import type { Setup } from "./setup.ts";

/** Notes what the owner chooses and gives up with each plan. Nothing is excused that the plan does not name. */
export function watchPlans<T extends Ui>(setup: Setup, invocation: Invocation, ui: T): T {
  const plan: Ui["progress"]["plan"] = (shown) => {
    const text = [shown.title, ...shown.steps.map((step) => step.title), ...linesBelow(shown)].join("\n");
    setup.sim.log.push(`(plan) ${text.replaceAll("\n", "\n(plan)   ")}`);
    accept(setup, invocation, text);
  };
  return { ...ui, progress: { ...ui.progress, plan } };
}

function accept(setup: Setup, invocation: Invocation, plan: string): void {
  const { ids, invariants } = setup;
  const { command, here, node } = invocation;
  // An instance that has started just now belongs to the previous command.
  if (invariants.choices.hasNewInstance()) invariants.write();
  const isOnNode = (id: string) => [here, node].some(({ db }) => db.guests.get(id)?.node === node.name);
  if (/^(?:failover(?: VMID| --from)?|recover(?: --keep| --put-back)?|failback --undo)$/.test(command))
    invariants.noteConsent(here);
  if (command === "recover --keep" || command === "recover --put-back") invariants.edits.allowRepeats();
  for (const [, id = "", name = ""] of plan.matchAll(
    /(\d{3})\b.* (?:moves from \w+ to|still runs on) (\w+), and continues with the data/g,
  ))
    invariants.choices.announceSwitch(id, command, setup.sim.node(name));
  // Quorum is forced only with --accept-risk node-is-off. Any guest may then be moved on one side only.
  if (plan.includes("lower the expected votes")) for (const id of ids) invariants.instances.allowTwice(id);
  if (plan.includes("work alone again after a reboot")) invariants.alone.allow(here);
  if (/This permanently destroys (?:unreplicated data|a state|what guest|the disks)/.test(plan))
    invariants.writes.giveUpSaved(plan);
  for (const [, name = "", list = ""] of plan.matchAll(/on (\w+), discard the changes to (.+)/g))
    for (const [, volume = ""] of list.matchAll(/\S+\/(\S+)/g))
      invariants.writes.giveUpUnreplicated(setup.sim.node(name), volume);
  for (const id of ids.filter((one) => new RegExp(`reverses the failover of [^.]*${one}`).test(plan)))
    if (!node.ring.some(({ running }) => running.has(id)))
      invariants.choices.announce(id, command, node.ring);
  if (command === "replicate --remove") setup.step?.unwanted.add(invocation.guest);
  if (command === "remove") setup.step?.forgetNode(node, here);
  if (command === "remove") for (const id of ids.filter(isOnNode)) invariants.givenUp.add(id);
  for (const [name, { data }] of command === "leave" ? here.volumes : [])
    if (plan.includes(`:${basename(name)} stays on this host`)) invariants.writes.giveUp(data);
  if (plan.includes("The old disks become replicas"))
    for (const id of ids.filter((one) => plan.includes(`guest ${one} from`))) setup.step?.allowJobs(id);
  if (command === "recover --keep") keepSide(setup, invocation);
  const origin = /goes back to the data that it had on (\w+)/.exec(plan)?.[1];
  if (origin) invariants.choices.announceUndo(invocation.guest, setup.sim.node(origin));
  const offline = /(\w+) is offline, so tailmox cannot see whether/.exec(plan)?.[1];
  if (offline) {
    // The copy may have started only just now.
    invariants.write();
    invariants.choices.beginOfflineUndo(invocation.guest, setup.sim.node(offline));
    invariants.retired.add(invocation.guest);
  }
  if (command === "guest start" || command === "guest reboot")
    setup.boots?.allowStart(here, invocation.guest);
  if (command === "guest shutdown" || command === "guest reboot") invariants.shutDown.add(invocation.guest);
  if (!command.startsWith("guest")) setup.boots?.allowChanges(here);
  const restored =
    /the disks and the configuration of/.test(plan) && here.db.guests.get(invocation.guest)?.node;
  if (command === "restore") setup.backups?.failingOver.delete(invocation.guest);
  if (restored) invariants.choices.announce(invocation.guest, "restore", [setup.sim.node(restored)]);
  if (!["failover", "failover VMID", "failover --from"].includes(command)) return;
  const isWarned = /If (.+) is unreachable but still running/
    .exec(plan)?.[1]
    ?.split(" or ")
    .some((name) => setup.sim.node(name).isOn);
  for (const id of ids.filter((one) => new RegExp(`^(?:reassign|restore|start) .*${one}`, "m").test(plan))) {
    invariants.choices.announce(id, command, here.ring);
    setup.boots?.noteFailover(id);
    if (new RegExp(`^restore .*${id}`, "m").test(plan)) setup.backups?.failingOver.add(id);
    // A warning about a node that is still running is not enough for a shared disk.
    if (
      plan.includes("start there a second time") ||
      (isWarned && !setup.sim.shared.has(`shared:vm-${id}-disk-0`))
    )
      invariants.instances.allowTwice(id);
  }
}

/** `recover --keep` may prefer any instance on the kept side. */
function keepSide({ sim, ids, invariants }: Setup, { command, node }: Invocation): void {
  for (const id of ids) {
    // The command reaches both sides, so it must not let a second instance open a shared disk.
    if (sim.shared.has(`shared:vm-${id}-disk-0`) && sim.runningOn(id).length < 2)
      invariants.instances.forbidTwice(id);
    const host = node.ring.find(({ running }) => running.has(id));
    if (host) invariants.choices.choose(id, command, host, true);
  }
}
