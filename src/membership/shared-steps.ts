import type { Step } from "../host/step.ts";
import { makeBackups } from "../pve/backups.ts";

export function backupStep(directory: string, contents = "/etc/pve"): Step {
  const title = `back up ${contents} to ${directory}`;
  return {
    name: "backup",
    title,
    usually: "usually 2 s",
    do: async (host) => {
      await host.change({ what: title, undo: `rm -r ${directory}` }, (writer) =>
        makeBackups(writer, directory),
      );
      return "saved";
    },
  };
}
