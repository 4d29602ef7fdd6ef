/**
 * Reads the guests' configurations with a probe, for `doctor`, which must not block if /etc/pve hangs, and for the
 * monitor, which has no access to it.
 */

import type { Answer, Probe } from "../../host/gather.ts";
import { READ_GUEST_CONFIGS } from "../../host/programs.ts";
import { usableState } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { type GuestSetup, setupOf } from "../../pve/guests/guest.ts";
import { HA_RESOURCES, requestedState } from "../../pve/ha/resources.ts";
import {
  ADJUSTMENTS_FILE,
  ADJUSTMENTS_STATE,
  type AdjustmentRecord,
} from "../../state/records/adjustments.ts";
import { type DataSwitch, isOpenSwitch, SWITCH_FILES } from "../../state/records/switches.ts";
import { CLUSTER_FILES, type ClusterFacts, parseClusterFacts } from "./cluster-facts.ts";

export const CONFIG_PROBES = {
  guestConfigs: {
    argv: [
      ...READ_GUEST_CONFIGS,
      ...Object.values(CLUSTER_FILES),
      ADJUSTMENTS_FILE,
      ...SWITCH_FILES.map(({ path }) => path),
    ],
    seconds: 10,
  },
} as const satisfies Record<string, Probe>;

export interface GuestConfigs {
  readonly cluster: ClusterFacts;
  /** The guests of all nodes, without their snapshots and secrets. */
  readonly guests: readonly GuestSetup[];
  /** The Proxmox snapshots of each guest, by VMID. */
  readonly snapshots?: ReadonlyMap<string, readonly { readonly name: string; readonly timeMs: number }[]>;
  /** The records of failovers. They say only where a guest came from, because all other values are hidden. */
  readonly adjustments?: readonly AdjustmentRecord[];
  /** The unfinished restores and undos, unless their file is damaged. */
  readonly switches?: readonly DataSwitch[];
}

/** Returns undefined if /etc/pve could not be read. */
export function parseGuestConfigs(
  answers: ReadonlyMap<string, Answer> | undefined,
): GuestConfigs | undefined {
  const answer = answers?.get("guestConfigs");
  if (answer?.exitCode !== 0) return undefined;
  const files = new Map(
    answer.stdout.split(/\n(?=\/)/).map((part) => {
      const [path = "", ...lines] = part.split("\n");
      return [path, lines.map((line) => line.slice(1)).join("\n")];
    }),
  );
  const cluster = parseClusterFacts((path) => files.get(path));
  const snapshots = new Map<string, { name: string; timeMs: number }[]>();
  const guests = [...files].flatMap(([path, text]) => {
    const [, home, folder, id] =
      /^\/etc\/pve\/nodes\/([\w.-]+)\/(qemu-server|lxc)\/(\d+)\.conf$/.exec(path) ?? [];
    if (home === undefined || id === undefined) return [];
    const listed = [...text.matchAll(unix(/^#\[([\w-]+)\] (\d+)$/gm))];
    snapshots.set(
      id,
      listed.map(([, name = "", time]) => ({ name, timeMs: 1000 * Number(time) })),
    );
    const ha = requestedState(files.get(HA_RESOURCES) ?? "", id);
    return [setupOf({ id, home, ha, tool: folder === "lxc" ? "pct" : "qm" }, text, cluster.storages)];
  });
  const adjustments = usableState(ADJUSTMENTS_STATE, files.get(ADJUSTMENTS_FILE))?.records;
  const homes = new Map(guests.map(({ id, home }) => [id, home]));
  const switches = SWITCH_FILES.flatMap(
    (file) => usableState(file, files.get(file.path))?.switches ?? [],
  ).filter((one) => isOpenSwitch(one, homes));
  return { cluster, guests, snapshots, switches, ...(adjustments && { adjustments }) };
}
