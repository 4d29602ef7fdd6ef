import { findHindrance } from "../../activity/read.ts";
import { refuseFor } from "../../activity/rules.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { isCurrent, listLeftOut, readRecordedGuests } from "../../cluster/guests/left-out.ts";
import { isIsolated } from "../../cluster/guests/wiring.ts";
import { UserError } from "../../errors.ts";
import { plain } from "../../host/log.ts";
import type { Step } from "../../host/step.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { editAdjustments, readAdjustments } from "../../state/records/adjustments.ts";
import { applyFailover } from "../execute.ts";
import type { SavedDataOptions } from "./saved-data.ts";

/** Gives up the settings that a failback would restore. It changes no guest and no disk. Returns false for a dry run. */
export async function forgetAdjustments(
  cluster: Cluster,
  options: SavedDataOptions,
  ui: Ui,
): Promise<boolean> {
  const { here } = cluster;
  const { id } = options;
  const records = (await readAdjustments(here)).filter(({ guest }) => guest === id);
  if (records.length === 0) {
    throw new UserError("E_NOT_KEPT", `no original settings are recorded for guest ${plain(id)}`, {
      likely: "it was never failed over, or has failed back",
      fix: "tailmox failover lists what is still left out",
    });
  }
  // Without the record, the guest would be started with the settings that its new node cannot provide.
  const config = await cluster.config();
  refuseFor(
    await findHindrance(config, "forget", { id }),
    "E_TAKEOVER",
    `the original settings of guest ${id} cannot be given up now`,
  );
  const guests = await readRecordedGuests(config, records);
  const losses = listLeftOut(records, guests).flatMap(({ node, changes, volumes }) => [
    ...changes
      .filter(isCurrent)
      .map(
        ({ key, value = "not set" }) =>
          `This setting will not be restored on ${node}: ${key}: ${plain(value)}`,
      ),
    ...volumes.map((volid) => `${volid} stays on ${node}, and no guest refers to it.`),
  ]);
  const offsite = guests
    .flatMap(({ settings }) => [...settings])
    .filter(([key, value]) => key.startsWith("net") && isIsolated(value));
  const kept = offsite.map(
    ([key]) =>
      `${key} stays isolated and keeps its address, and returns to its LAN with the guest. ` +
      `To make this site its home: tailmox network set ${id} --home`,
  );
  const step: Step = {
    name: "forget",
    title: `delete the record of what guest ${id} had before its failover`,
    usually: "usually 1 s",
    do: async () => {
      await editAdjustments(here, `forget the original settings of guest ${id}`, (all) =>
        all.filter(({ guest }) => guest !== id),
      );
      return "deleted";
    },
  };
  const plan = {
    command: options.command,
    title: `Plan: keep guest ${id} as it is now`,
    steps: [step],
    losses: [...losses, ...kept],
  };
  if (!(await agreed(plan, options, ui))) return false;
  await applyFailover(here, [step], ui.progress);
  return true;
}
