import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import type { Writer } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { run } from "../../../src/host/run.ts";

export const CLUSTER_KEYS = "/etc/pve/priv/authorized_keys";
const ROOT_KEYS = "/root/.ssh/authorized_keys";
/** What its clock says. */
export const NOON = Date.UTC(2026, 10, 23, 12) / 1000;

/**
 * A member in a folder, with the real flock and sed; root's file is the link that it is there. What else runs is noted in `ran`;
 * `systemdRun` is how that program ends.
 */
export async function memberWithKeys(
  root: string,
  keys: string,
  { ran = [], systemdRun = () => 0 }: { ran?: string[]; systemdRun?: () => number } = {},
): Promise<Writer & { keys(): Promise<string> }> {
  const local = localTransport("pve1", root);
  await local.write(CLUSTER_KEYS, keys, 0o600);
  await local.write("/etc/pve/.vmlist", '{"version":1}', 0o600);
  await mkdir(join(root, "/run/lock"), { recursive: true });
  return {
    ...local,
    keys: async () => (await local.text(CLUSTER_KEYS)) ?? "",
    text: async (path) =>
      (await local.text(path)) ?? (path === ROOT_KEYS ? local.text(CLUSTER_KEYS) : undefined),
    run: (argv, options) => {
      const [program, ...rest] = argv;
      if (program === "flock") {
        const isPath = (word: string) => word === CLUSTER_KEYS || word.startsWith("/run/lock/");
        return run([program, ...rest.map((word) => (isPath(word) ? join(root, word) : word))], options);
      }
      if (program !== "date") ran.push(argv.join(" "));
      const base = { argv, stdout: `${NOON}\n`, stderr: "no bus", timedOut: false, durationMs: 1 };
      return Promise.resolve({ ...base, exitCode: program === "systemd-run" ? systemdRun() : 0 });
    },
  };
}
