/**
 * Sets `replicate=0` on the disks that Proxmox's replication would fail on. It edits the configuration itself, because
 * `pct set` only makes that pending on a running container, and because the job also reads the sections of snapshots,
 * which no command of Proxmox changes. The option has no effect on a running guest.
 */

import { listed } from "../format.ts";
import type { Step } from "../host/step.ts";
import { editPveFile } from "../pve/files/write.ts";
import { isReplicated, parseGuestConfig, volumesOf, withProperty } from "../pve/guests/config.ts";
import { withSettings } from "../pve/guests/edit-config.ts";
import { configPath } from "../pve/guests/guest.ts";
import type { ReplicaPlan } from "./types.ts";

export function skipSteps(plans: readonly ReplicaPlan[]): Step[] {
  return plans.flatMap(({ guest, disks }): Step[] => {
    const volumes = disks.flatMap((disk) =>
      disk.fate !== "replicated" && disk.needsSkip ? disk.volume : [],
    );
    if (volumes.length === 0) return [];
    const volids = volumes.map(({ volid }) => volid);
    const title = `set "Skip replication" on ${listed(new Set(volumes.map(({ slot }) => slot)))} of ${guest.title}`;
    const step: Step = {
      name: `disks of guest ${guest.id}`,
      title,
      why: "Proxmox's replication fails on a disk that it cannot send. The guest needs no restart.",
      usually: "usually under 1 s",
      async do(host) {
        const update = (text: string | undefined) => text && withSkipped(text, volids);
        const undo = `clear "Skip replication" in the options of these disks`;
        await editPveFile(host, configPath(guest, guest.home), title, update, undo);
        return title;
      },
    };
    return [step];
  });
}

function withSkipped(text: string, volids: readonly string[]): string {
  const { settings, sections } = parseGuestConfig(text);
  return [[undefined, settings] as const, ...sections].reduce((edited, [heading, own]) => {
    const changes = volumesOf({ settings: own })
      .filter((one) => volids.includes(one.volid) && isReplicated(one))
      .map(
        ({ slot }) =>
          [slot, `${withProperty(own.get(slot) ?? "", "replicate", undefined)},replicate=0`] as const,
      );
    return withSettings(edited, new Map(changes), heading);
  }, text);
}
