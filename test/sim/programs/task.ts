import type { StreamingProcess } from "../../../src/host/host.ts";
import type { SimNode } from "../world.ts";

/** The tasks that tailmox has added to Proxmox's log on a node. */
export const ownTasks = (): { type: string; id: string; log: string; status?: string }[] => [];

/** Follows src/pve/task.pl. */
export function taskStream(node: SimNode, [type = "", id = ""]: readonly string[]): StreamingProcess {
  const task: ReturnType<typeof ownTasks>[number] = { type, id, log: "" };
  node.remember(ownTasks).push(task);
  const { promise: ended, resolve } = Promise.withResolvers<{ exitCode: number; stderr: string }>();
  const end = (status: string) => {
    task.status ??= status;
    resolve({ exitCode: 0, stderr: "" });
  };
  return {
    output: new Blob().stream(),
    async write(chunk) {
      const [log = "", error] = Buffer.from(chunk).toString().split("\0");
      if (task.status !== undefined) return false;
      task.log += log;
      if (error !== undefined) end(error.trim() || "OK");
      return true;
    },
    closeInput: async () => end("tailmox was interrupted"),
    kill: () => end("only this log was stopped, and tailmox continues"),
    ended,
  };
}
