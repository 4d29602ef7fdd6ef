import type { Action } from "./gate.ts";

/** What a command of Proxmox or ZFS does, if it belongs in the log of unattended actions. */
export function actionOf(argv: readonly string[]): Action | undefined {
  // Without quorum, the options that load a module come before the command.
  const start = argv.findIndex((word) =>
    /^(?:\/usr\/s?bin\/)?(?:qm|pct|zfs|pvesm|pvesr|ha-manager)$/.test(word),
  );
  if (start < 0) return undefined;
  const [path = "", command = "", first = "", second = ""] = argv
    .slice(start)
    .filter((word) => word[0] !== "-");
  const program = path.split("/").at(-1);
  if (program === "zfs") return zfsAction(command, first, second);
  if (program === "pvesm") return command === "free" ? { verb: "delete", object: first } : undefined;
  if (program === "pvesr")
    return command === "delete" ? { verb: "delete", object: `the replication job ${first}` } : undefined;
  if (program === "ha-manager") {
    const verb = command === "set" ? HA_VERBS[second] : undefined;
    return verb && { verb, object: `guest ${first.split(":").at(-1)} through HA` };
  }
  if (command === "delsnapshot")
    return { verb: "delete", object: `the snapshot ${second} of guest ${first}` };
  const verb = GUEST_VERBS[command];
  return verb && { verb, object: `guest ${first}` };
}

function zfsAction(command: string, name: string, newName: string): Action | undefined {
  // Snapshots come and go with every hold, sync and restore point.
  const isRoutine = name.includes("@");
  if (command === "destroy") return { verb: "delete", object: name, isRoutine };
  if (command === "rename") return { verb: "rename", object: `${name} to ${newName}`, isRoutine };
  if (command === "rollback") return { verb: "roll back", object: name.replace("@", " to the snapshot ") };
  return undefined;
}

type Verbs = Readonly<Record<string, Action["verb"]>>;

const GUEST_VERBS: Verbs = {
  start: "start",
  stop: "stop",
  shutdown: "stop",
  unlock: "unlock",
  destroy: "delete",
};
const HA_VERBS: Verbs = { started: "start", stopped: "stop", disabled: "stop" };
