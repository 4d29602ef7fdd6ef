import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { uninterrupted } from "../../host/interrupt.ts";
import { readState } from "../../host/state-file.ts";
import { type InitialSync, QUEUE_FILE, QUEUE_STATE, type Queue } from "../../pve/state/initial-syncs.ts";
import { isSame } from "./facts.ts";
import { removeService, type Service, startService, stopService } from "./unit.ts";

const SERVICE: Service = {
  unit: "tailmox-copy.service",
  command: "copy",
  description: "Sends first copies of guests to other members",
};

/** Throws E_COPY_FAILED where the file is damaged. */
export async function readQueue(host: Reader): Promise<InitialSync[]> {
  return (await readState(host, QUEUE_STATE))?.copies ?? [];
}

/** For the service; all others use `editQueue`. */
export async function writeQueue(host: Host, copies: InitialSync[]): Promise<void> {
  const queue: Queue = { schemaVersion: 1, writtenMs: clock.now(), copies };
  await host.change(
    { what: `write ${QUEUE_FILE}`, undo: "tailmox replicate --remove (deletes the replica)" },
    (writer) => writer.write(QUEUE_FILE, `${JSON.stringify(queue)}\n`, 0o600),
  );
}

/** With the service stopped, so that the file has one writer. What it was sending resumes afterwards. */
export async function editQueue(
  host: Host,
  edit: (copies: InitialSync[]) => Promise<InitialSync[]>,
): Promise<void> {
  await uninterrupted(async () => {
    await stopService(host, SERVICE);
    try {
      await writeQueue(host, await edit(await readQueue(host)));
    } finally {
      await ((await readQueue(host)).length > 0 ? startService(host, SERVICE) : removeQueue(host));
    }
  });
}

/** Those that are queued already keep their place, and what they have done. */
export async function enqueue(host: Host, asked: readonly InitialSync[]): Promise<void> {
  await editQueue(host, async (copies) => [
    ...copies.map((old) => {
      const copy = asked.find((one) => isSame(one, old));
      if (!copy) return old;
      return { ...copy, sent: union(old.sent, copy.sent), datasets: union(old.datasets, copy.datasets) };
    }),
    ...asked.filter((one) => !copies.some((old) => isSame(one, old))),
  ]);
}

export function union(some: readonly string[], more: readonly string[]): string[] {
  return [...new Set([...some, ...more])];
}

export async function removeQueue(host: Host): Promise<void> {
  await host.change({ what: `remove ${QUEUE_FILE}`, undo: "tailmox replicate VMID NODE" }, (writer) =>
    writer.remove(QUEUE_FILE),
  );
  await removeService(host, SERVICE);
}
