import type { Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { leftToHa, readHaStatus, untilHaIsLed } from "../../pve/ha/status.ts";
import { forgetEntries } from "./forget-node.ts";
import { HA_FILES, type Parting } from "./references.ts";
import { absentDisks } from "./stranded-guests.ts";

/**
 * Takes a node and its guests out of HA, while a member leads it. Without a leader HA does not look at its files any more,
 * and keeps what stood in them; whoever leads it next fails at the dead host's guests, and so does HA for all others
 * (docs/facts/proxmox.md#high-availability). `dead` is the node where it can lead nothing any more.
 */
export function forgetHa(parting: Parting, entries: readonly string[], dead?: string): Step {
  const { do: edit, ...step } = forgetEntries("HA", HA_FILES, parting, entries);
  return {
    ...step,
    usually: "usually 15 s, or 3 min if the failed node was HA master",
    do: async (host, doing) => {
      doing("waiting for an HA master");
      await untilHaIsLed(host, dead);
      doing("removing the entries");
      const said = await edit(host, doing);
      doing("waiting for HA to apply the change");
      const left = await untilForgotten(host, parting);
      return left.length === 0 ? said : `${said}; HA still lists ${left.join(", ")} (see ha-manager status)`;
    },
  };
}

async function untilForgotten(reader: Reader, { outOfHa }: Parting): Promise<string[]> {
  let left: string[] = [];
  await poll(60_000, 3_000, async () => {
    const sids = (await readHaStatus(reader)).services.map(({ sid }) => sid);
    left = sids.filter((sid) => outOfHa.has(sid.replace(/^\w+:/, "")));
    return left.length === 0 ? true : undefined;
  });
  return left;
}

/**
 * HA takes over the guests of a host that died by itself, some 3 min later: what is left in its folder after that is no
 * business of HA's. Changes nothing; it does not wait for ever for what HA cannot place.
 */
export async function letHaFinish(
  reader: Reader,
  node: string,
  doing: (words: string) => void,
): Promise<void> {
  if (!(await isInUse(reader))) return;
  doing(`waiting up to 2 min for an HA master other than ${node}`);
  await untilHaIsLed(reader, node);
  await poll(DONE_MS, 3_000, async () => {
    const left = leftToHa(await readHaStatus(reader), node).map(({ sid }) => sid);
    doing(`waiting up to 4 min for HA to recover ${left.join(", ")}`);
    return left.length === 0 ? true : undefined;
  });
}

const DONE_MS = 300_000;

/** What HA is going to take over, for a plan that nobody carries out. */
export async function waitingForHa(reader: Reader, node: string): Promise<string[]> {
  if (!(await isInUse(reader))) return [];
  return leftToHa(await readHaStatus(reader), node).map(({ sid }) => sid);
}

/**
 * HA takes over a guest whether its disks are shared or were on the dead host alone. What became of those that do not run,
 * in words.
 */
export async function takenWithoutDisks(
  here: Reader,
  members: ReadonlyMap<string, Reader | string>,
): Promise<string[]> {
  if (!(await isInUse(here))) return [];
  const { services } = await readHaStatus(here);
  const found = services
    .filter(({ state }) => state !== "started")
    .map(async ({ sid, node }) => {
      const [type, id] = sid.split(":");
      const member = members.get(node);
      const folder = type === "ct" ? "lxc" : "qemu-server";
      const text = await here.text(`/etc/pve/nodes/${node}/${folder}/${id}.conf`);
      if (member === undefined || typeof member === "string" || text === undefined) return [];
      const absent = await absentDisks(member, node, text);
      return absent.length === 0
        ? []
        : [`${sid} is on ${node}, which does not have its disk ${absent.join(", ")}`];
    });
  return (await Promise.all(found)).flat();
}

async function isInUse(reader: Reader): Promise<boolean> {
  return ((await reader.text("/etc/pve/ha/resources.cfg")) ?? "").trim() !== "";
}
