/**
 * Shows tailmox's work in Proxmox's task log (docs/dev/facts/proxmox.md#tasks-of-other-programs). The task only copies the
 * output, so the work neither waits for it nor fails with it.
 */

import type { Argv, StreamingProcess } from "../host/host.ts";
import { plain, redact } from "../host/log.ts";
import { withDeadline } from "../host/run.ts";
import TASK from "./task.pl" with { type: "text" };

export interface Task {
  write(text: string): void;
  /** Waits briefly until Proxmox has recorded the result. */
  end(error?: string): Promise<void>;
}

export type TaskType = "failover" | "failback" | "restore" | "test-failover";

/** `subject` is a node, a site or a VMID. */
export function taskArgv(type: TaskType, subject = ""): Argv {
  // With a bare VMID, it would count as the holder of that guest's lock.
  const id = subject
    .replace(/^\d+$/, "guest-$&")
    .replace(/[^\w.-]/g, "_")
    .slice(0, 64);
  return ["perl", "-e", TASK, "--", `tailmox-${type}`, id];
}

/** `worker` runs the command of `taskArgv`. */
export function openTask(worker: StreamingProcess): Task {
  const send = (text: string) => worker.write(Buffer.from(text));
  return {
    write: (text) => void send(plain(redact(text))),
    async end(error = "") {
      const sent = send(`\0${plain(redact(error)).replaceAll("\n", " ")}\n`).then(worker.closeInput);
      await withDeadline(Promise.all([sent, worker.ended]), 10_000, () => new Error()).catch(() => undefined);
    },
  };
}
