/** What a guest's node is sending of it, or has queued. `status`, `replicate`, the dashboard and the metrics show that. */

import type { InspectedNode } from "../cluster/inspection/inspected.ts";
import { longTime, size } from "../format.ts";
import { awaitedSync } from "../state/records/initial-syncs.ts";

interface Transfer {
  readonly kind: "initial-sync" | "sync" | "backup" | "history";
  readonly to: string;
  readonly totalBytes: number | null;
  readonly leftBytes: number;
  readonly text: string;
}

const KINDS = { command: "sync", current: "sync", backup: "backup", history: "history" } as const;

/** Of several transfers, it returns the largest one that is under way. */
export function transferOf(home: InspectedNode | undefined, id: string): Transfer | null {
  const sync = awaitedSync(home?.initialSyncs ?? [], id);
  if (sync) {
    const { target: to, totalBytes, leftBytes, words: text } = sync;
    return { kind: "initial-sync", to, totalBytes, leftBytes, text };
  }
  const [running] = runningTransfers(home, id).sort((a, b) => b.leftBytes - a.leftBytes);
  if (running) return running;
  // A guest's former node keeps the state of its jobs, and so does a job that has been disabled.
  const { jobs = [], states = [] } = home?.replication ?? {};
  const targets = jobs.flatMap(({ guest, target, isEnabled }) => (guest === id && isEnabled ? target : []));
  const state = states.find(
    ({ guest, target, queued }) => guest === id && queued && targets.includes(target),
  );
  if (!state?.queued) return null;
  const { bytes } = state.queued;
  const text = `${size(bytes)}, queued behind another transfer`;
  return { kind: "sync", to: state.target, totalBytes: bytes, leftBytes: bytes, text };
}

export function runningTransfers(home: InspectedNode | undefined, id: string): Transfer[] {
  const own = (home?.tickets ?? [])
    .filter(({ guest, leftBytes }) => guest === id && leftBytes > 0)
    .map(({ kind, to, totalBytes = null, leftBytes }) => {
      const text = totalBytes ? progressOf(leftBytes, totalBytes) : `${size(leftBytes)} left`;
      return { kind: KINDS[kind], to, totalBytes, leftBytes, text };
    });
  const ofProxmox = (home?.zfsRuns ?? [])
    .filter(({ guest }) => guest === id)
    .map(({ target: to, totalBytes, leftBytes, ageMs }): Transfer => {
      // Such a run can hang for hours, which only its age shows.
      const age = ageMs === undefined ? "running" : `running for ${longTime(ageMs)}`;
      const text = totalBytes > 0 ? `${progressOf(leftBytes, totalBytes)}, ${age}` : age;
      return { kind: "sync", to, totalBytes: totalBytes || null, leftBytes, text };
    });
  return [...own, ...ofProxmox];
}

function progressOf(leftBytes: number, totalBytes: number): string {
  return `${Math.floor(100 * (1 - leftBytes / totalBytes))} % of ${size(totalBytes)}`;
}

const TITLES: Readonly<Record<Transfer["kind"], string>> = {
  "initial-sync": "initial sync",
  sync: "sync",
  backup: "copy of its backup",
  history: "restore points",
};

/** Such as "sync to pve2: 34 % of 946 MB". */
export function formatTransfer({ kind, to, text }: Transfer): string {
  return `${TITLES[kind]} to ${to}: ${text}`;
}
