/**
 * The command lines with which systemd and the package start tailmox. tailmox-NAME.service begins in NAME.ts, and
 * src/state/registry/units.ts names the source of every other unit. A line never changes, because nodes of different
 * releases write and start units on each other. Each service loads only its own modules, to save CPU time and memory.
 */

import type { Cluster } from "../cluster/cluster.ts";

export type Entry =
  | {
      /** The function gets the last word of the command line, for a line that ends with JOB. */
      load(): Promise<(cluster: Cluster, job?: string) => Promise<unknown>>;
      /** It waits until no other process applies the settings on this node. */
      readonly locksSettings?: true;
      /** It finishes a command, so its changes go to the commands' log instead of systemd's journal. */
      readonly logsToFile?: true;
    }
  | { loadUnprivileged(): Promise<() => Promise<never>> };

export const SERVICES: Readonly<Record<string, Entry>> = {
  "monitor actions": { load: async () => (await import("./actions.ts")).serveActions },
  "takeover --compare": { load: async () => (await import("./compare.ts")).compareHolds },
  "config apply --service": {
    load: async () => (await import("./config.ts")).applyOnTimer,
    locksSettings: true,
  },
  "copy --service": { load: async () => (await import("./copy.ts")).runSyncService },
  "copy --thin --service": { load: async () => (await import("./thin.ts")).serveThinPools },
  "copy --due JOB": { load: async () => (await import("./sync.ts")).runDueJob },
  "copy --now JOB": { load: async () => (await import("./sync.ts")).runJobNow },
  "copy --backups": { load: async () => (await import("./backup-copies.ts")).copyBackups },
  "copy --directories": { load: async () => (await import("./directories.ts")).mirrorDirectories },
  "copy --before-backup JOB": {
    load: async () => (await import("../backups/hook.ts")).admitBackup,
  },
  "guard restore": { load: async () => (await import("./guard.ts")).rollBackJoin, logsToFile: true },
  "guard rename": { load: async () => (await import("./rename.ts")).continueRename, logsToFile: true },
  "monitor run": { loadUnprivileged: async () => (await import("./monitor.ts")).runMonitor },
  "network --service": { load: async () => (await import("./network.ts")).serveNetwork },
  "network --stopped": { load: async () => (await import("./network.ts")).afterServiceStop },
  "network --boot": { load: async () => (await import("./network-boot.ts")).settleAtBoot },
  "restore --scheduled": { load: async () => (await import("./restore-points.ts")).runScheduledPoints },
  "guest --boot": { load: async () => (await import("./start-guests.ts")).startAtBoot },
  "takeover --service": { load: async () => (await import("./takeover.ts")).serveFailovers },
  "failover --scheduled run": { load: async () => (await import("./test-failover.ts")).runScheduledTests },
  "failover --scheduled clean-up": {
    load: async () => (await import("../failover/scheduled-tests/leftovers.ts")).deleteLeftovers,
  },

  // The package's scripts run these. `copyProgram`, `leave` and `undo` do so too, while they hold the run lock.
  "config apply --updated": { load: async () => (await import("../parts/timer.ts")).startAfterUpdate },
  "guest --check": { load: async () => (await import("../start-guests/fit.ts")).checkAfterUpdate },
  "network --uninstall": { load: async () => (await import("../guest-network/disable.ts")).uninstallHere },
  "copy --backups --uninstall": {
    load: async () => (await import("../backups/part.ts")).withdrawHere,
  },
  // During an update, the postrm of 8f9cf9ed removes the timer unless the new program accepts this line.
  "config apply --updated --dry-run": { load: async () => async () => undefined },
};

/** As for a command, the order of the flags does not matter. */
export function findService(argv: readonly string[]): Entry | undefined {
  const wanted = normalForm(argv);
  return Object.entries(SERVICES).find(([line]) => normalForm(line.split(" ")) === wanted)?.[1];
}

/** The default subcommand, and the flags of all commands that mean nothing to a service. */
const IGNORED = /(?<=^guest|^network) list\b| --(?:yes|json|verbose)(?= |$)/g;

function normalForm(argv: readonly string[]): string {
  const words = argv.flatMap((word) =>
    word.replace(/^\d+-(?:thin\d+|freeze|(?:snapshot|suspend|stop)(?:-vzdump-[\w.-]+)?)$/, "JOB").split("="),
  );
  const args = words.filter((word) => !word.startsWith("-"));
  const flags = words.filter((word) => word.startsWith("-")).sort();
  return [...args, ...flags].join(" ").replace(IGNORED, "");
}
