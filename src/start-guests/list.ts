import type { Cluster } from "../cluster/cluster.ts";
import { alignColumns, wrap } from "../format.ts";
import { isSet } from "../pve/guests/config.ts";
import { readGuestProcesses } from "../pve/guests/processes.ts";
import { lacksQuorum } from "../pve/membership.ts";
import { isCovered, whyLocked, whyNotCovered } from "../quorum/no-quorum/coverage.ts";
import { whyModuleUnfit } from "../quorum/no-quorum/module.ts";
import { isStartUnitEnabled, readUnitObstacles } from "../quorum/no-quorum/unit.ts";
import { START_UNIT } from "../state/records/no-quorum.ts";
import { START_WITHOUT_QUORUM, type StartMode } from "../state/settings/keys.ts";
import { readSettings } from "../state/settings/settings.ts";
import { QUORUM_WAIT_MS, readUrgent } from "./boot-order.ts";

/** The result of `tailmox guest --json`. */
interface GuestList {
  readonly node: string;
  readonly hasQuorum: boolean;
  readonly startWithoutQuorum: StartMode;
  /** In start order. */
  readonly guests: readonly {
    readonly id: string;
    readonly name: string | null;
    readonly isRunning: boolean;
    /** What a boot without quorum does with it. */
    readonly starts: "at once" | "after a wait" | "no";
    readonly reason: string | null;
  }[];
}

/** It asks no other node, so it answers at once during an outage. */
export async function listGuests(cluster: Cluster): Promise<GuestList> {
  const { here, guests } = cluster;
  const [all, processes, settings, [switchedOff]] = await Promise.all([
    guests.list(here.name),
    readGuestProcesses(here),
    readSettings(here),
    readUnitObstacles(here),
  ]);
  const mode = settings.get(START_WITHOUT_QUORUM) ?? "off";
  const covered = all.filter((guest) => isCovered(mode, guest));
  const isReady = covered.length > 0 && (await isStartUnitEnabled(here)) && !(await whyModuleUnfit(here));
  const urgent = await readUrgent(cluster, covered);
  return {
    node: here.name,
    hasQuorum: !(await lacksQuorum(here)),
    startWithoutQuorum: mode,
    guests: all
      .filter((guest) => !isSet(guest, "template"))
      .map((guest) => {
        const reason =
          whyNotCovered(mode, guest)[0]?.why ??
          whyLocked(guest) ??
          switchedOff?.why ??
          (isReady ? null : "the node is not ready; see tailmox doctor");
        return {
          id: guest.id,
          name: guest.name ?? null,
          isRunning: processes.some(({ id }) => id === guest.id),
          starts: reason ? "no" : urgent.includes(guest) ? "at once" : "after a wait",
          reason,
        };
      }),
  };
}

export function guestLines({ node, hasQuorum, startWithoutQuorum, guests }: GuestList): string[] {
  if (guests.length === 0) return [`${node} has no guests.`];
  const rows = guests.map(({ id, name, isRunning, starts, reason }) => [
    `  ${id}`,
    name ?? "",
    isRunning ? "running" : "stopped",
    reason ? `no: ${reason}` : starts === "at once" ? starts : `after ${QUORUM_WAIT_MS / 1_000} s`,
  ]);
  const stopped = hasQuorum ? [] : guests.filter(({ isRunning }) => !isRunning);
  const hints = [
    guests.some(({ starts }) => starts === "after a wait") &&
      "Without internet, the guests that wait do so for as long as the setting wait-for-internet says.",
    stopped.some(({ reason }) => !reason) && `What happened at this boot: journalctl -b -u ${START_UNIT}`,
    stopped.length > 0 && "To start a guest now: tailmox guest start VMID",
    hasQuorum && startWithoutQuorum === "off" && "Next: tailmox config set start-without-quorum all",
  ];
  return [
    `${node} has ${hasQuorum ? "" : "no "}quorum. The setting start-without-quorum is "${startWithoutQuorum}".`,
    "",
    ...alignColumns([["  VMID", "name", "state", "starts at a boot without quorum"], ...rows]),
    ...hints.flatMap((hint) => (hint ? ["", ...wrap(hint, "", "  ")] : [])),
  ];
}
