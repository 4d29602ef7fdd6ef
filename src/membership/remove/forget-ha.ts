import type { Reader } from "../../host/host.ts";
import { pollUntil, waitFor } from "../../host/run.ts";
import { joinResults, type Step } from "../../host/step.ts";
import { absentDisks } from "../../placement/stranded.ts";
import { configPath } from "../../pve/guests/guest.ts";
import { vmidOf } from "../../pve/ha/memory.ts";
import { usesHa } from "../../pve/ha/resources.ts";
import { leftToHa, readHaStatus, untilHaIsLed } from "../../pve/ha/status.ts";
import type { Parting } from "../shared-steps.ts";
import { forgetEntries } from "./forget-node.ts";
import { HA_FILES } from "./references.ts";

/**
 * Takes a node and its guests out of HA while HA has a master. Without one, HA does not read its files and remembers
 * their old content, and the next master then fails on the removed guests, which stops HA for all others
 * (docs/dev/facts/proxmox.md#high-availability). `failedNode` does not count as a master.
 */
export function forgetHa(parting: Parting, entries: readonly string[], failedNode?: string): Step {
  const { do: edit, ...step } = forgetEntries("HA", HA_FILES, parting, entries);
  return {
    ...step,
    usually: "usually 15 s, or 3 min if the failed node was HA master",
    do: async (host, onProgress) => {
      onProgress("waiting for an HA master");
      await untilHaIsLed(host, failedNode);
      onProgress("removing the entries");
      const result = await edit(host, onProgress);
      onProgress("waiting for HA to apply the change");
      const left = await untilForgotten(host, parting);
      return left.length === 0
        ? result
        : joinResults(result, { warning: `HA still lists ${left.join(", ")} (see ha-manager status)` });
    },
  };
}

async function untilForgotten(reader: Reader, { outOfHa }: Parting): Promise<string[]> {
  const readLeft = async () =>
    (await readHaStatus(reader)).services.flatMap(({ sid }) => (outOfHa.has(vmidOf(sid)) ? sid : []));
  return pollUntil(60_000, 3_000, readLeft, (left) => left.length === 0);
}

/**
 * Waits until HA has recovered the guests of a failed node, which it begins after about 3 min. The guests that are
 * left after that are not HA's concern. It changes nothing, and gives up on guests that HA cannot place.
 */
export async function letHaFinish(
  reader: Reader,
  node: string,
  onProgress: (message: string) => void,
): Promise<void> {
  if (!(await usesHa(reader))) return;
  onProgress(`waiting up to 2 min for an HA master other than ${node}`);
  await untilHaIsLed(reader, node);
  await waitFor(DONE_MS, 3_000, async () => {
    const left = leftToHa(await readHaStatus(reader), node).map(({ sid }) => sid);
    onProgress(`waiting up to 4 min for HA to recover ${left.join(", ")}`);
    return left.length === 0;
  });
}

const DONE_MS = 300_000;

/** The resources that HA has yet to recover. A dry run shows them instead of waiting. */
export async function waitingForHa(reader: Reader, node: string): Promise<string[]> {
  if (!(await usesHa(reader))) return [];
  return leftToHa(await readHaStatus(reader), node).map(({ sid }) => sid);
}

/**
 * Describes the HA resources that are not running because a disk is missing. HA recovers a guest even if its disks
 * were only on the failed node.
 */
export async function takenWithoutDisks(
  here: Reader,
  remaining: ReadonlyMap<string, Reader | string>,
): Promise<string[]> {
  if (!(await usesHa(here))) return [];
  const { services } = await readHaStatus(here);
  const found = services
    .filter(({ state }) => state !== "started")
    .map(async ({ sid, node }) => {
      const [type, id = ""] = sid.split(":");
      const host = remaining.get(node);
      const text = await here.text(configPath({ id, tool: type === "ct" ? "pct" : "qm" }, node));
      if (host === undefined || typeof host === "string" || text === undefined) return [];
      const absent = await absentDisks(host, node, text);
      return absent.length === 0
        ? []
        : [`${sid} is on ${node}, which does not have its disk ${absent.join(", ")}`];
    });
  return (await Promise.all(found)).flat();
}
