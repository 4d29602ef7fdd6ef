/** What `leave`, `undo` and `support` do with the files of the registry. */

import { basename, dirname } from "node:path";
import type { Probe } from "../../host/gather.ts";
import type { Reader } from "../../host/host.ts";
import { isClusterWide, stateError, usableState } from "../../host/state-file.ts";
import type { Step } from "../../host/step.ts";
import { unix } from "../../host/unix-text.ts";
import { DATACENTER_CFG, goesThroughTunnel } from "../../pve/datacenter.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { withoutDashboardNotes } from "../../pve/notes.ts";
import { BANDWIDTH_FILE, BANDWIDTH_STATE } from "../records/bandwidth.ts";
import { FILES } from "./registry.ts";

/** The paths that a command deletes. A path with a placeholder in its name is given as its directory. */
export function pathsDeletedBy(command: "leave" | "undo"): string[] {
  return FILES.filter((entry) => entry[command] === "delete").flatMap(({ names }) =>
    names.map((name) => name.replace(/\/[A-Z]+[^/]*$/, "")),
  );
}

/**
 * What must happen before the bandwidth record is deleted, because it is the only place that has Proxmox's `migration`
 * setting from before `tailmox bandwidth apply`.
 */
type MigrationRevert =
  | { readonly kind: "nothing" }
  | { readonly kind: "revert"; readonly title: string; readonly datacenter: string }
  | { readonly kind: "unknown"; readonly warning: string };

/** Takes the texts of datacenter.cfg and of the record. A setting that somebody has changed since is left alone. */
export function planMigrationRevert(datacenter = "", record: string | undefined): MigrationRevert {
  const [line = "", setting = ""] = unix(/^migration:[ \t]*(\S+)[ \t\r]*$\n?/m).exec(datacenter) ?? [];
  if (!goesThroughTunnel(setting)) return { kind: "nothing" };
  if (stateError(BANDWIDTH_STATE, record)) {
    const warning = `The setting "migration: ${setting}" stays in ${DATACENTER_CFG}, because ${BANDWIDTH_FILE} has the previous one and cannot be read. That file stays too.`;
    return { kind: "unknown", warning };
  }
  const previous = usableState(BANDWIDTH_STATE, record)?.migration;
  if (previous === undefined) return { kind: "nothing" };
  return {
    kind: "revert",
    title: `restore Proxmox's migration setting to ${previous || "its default"}`,
    datacenter: datacenter.replace(
      unix(new RegExp(`^${RegExp.escape(line)}`, "m")),
      () => previous && `migration: ${previous}\n`,
    ),
  };
}

export async function readMigrationRevert(reader: Reader): Promise<MigrationRevert> {
  const [datacenter, record] = await Promise.all([reader.text(DATACENTER_CFG), reader.text(BANDWIDTH_FILE)]);
  return planMigrationRevert(datacenter, record);
}

/**
 * The steps and warnings of `tailmox undo` for tailmox's files in /etc/pve. A cluster node shares these with the other
 * nodes, so nothing is changed there.
 */
export async function planStateUndo(
  reader: Reader,
  { isInCluster }: { readonly isInCluster: boolean },
): Promise<{ steps: Step[]; warnings: string[] }> {
  const revert = await readMigrationRevert(reader);
  const warnings = revert.kind === "unknown" ? [revert.warning] : [];
  if (isInCluster) return { steps: [], warnings: revert.kind === "revert" ? [STAYS_IN_CLUSTER] : warnings };
  const declared = pathsDeletedBy("undo").filter((path) => isClusterWide({ path }));
  const neighbours = await Promise.all(declared.map((path) => reader.list(dirname(path))));
  const paths = declared
    .filter((path, index) => neighbours[index]?.includes(basename(path)))
    .filter((path) => path !== BANDWIDTH_FILE || revert.kind !== "unknown");
  if (paths.length === 0) return { steps: [], warnings };
  const step: Step = {
    name: "cluster records",
    title: `${revert.kind === "revert" ? `${revert.title}, and ` : ""}delete ${paths.join(", ")}`,
    usually: "usually 1 s",
    do: async (host) => {
      await host.change({ what: `remove ${paths.join(", ")}`, undo: "nothing" }, async (writer) => {
        const record = await writer.text(BANDWIDTH_FILE);
        // The setting comes first, so that an interrupted run still finds the record.
        await updatePveFile(writer, DATACENTER_CFG, (text) => {
          const now = planMigrationRevert(text, record);
          const reverted = now.kind === "revert" ? now.datacenter : text;
          return reverted && withoutDashboardNotes(reverted);
        });
        for (const path of paths) await updatePveFile(writer, path, () => undefined);
      });
      return "done";
    },
  };
  return { steps: [step], warnings };
}

/** The step of `tailmox undo` for this node's own files. The services that write them must be gone by then. */
export async function planLocalStateUndo(reader: Reader): Promise<Step[]> {
  const declared = pathsDeletedBy("undo").filter((path) => !isClusterWide({ path }));
  const texts = await Promise.all(declared.map((path) => reader.text(path)));
  const paths = declared.filter((_, index) => texts[index] !== undefined);
  if (paths.length === 0) return [];
  const step: Step = {
    name: "measurements",
    title: `delete ${paths.join(", ")}`,
    usually: "usually 1 s",
    do: async (host) => {
      await host.change({ what: `remove ${paths.join(", ")}`, undo: "nothing" }, async (writer) => {
        for (const path of paths) await writer.remove(path);
      });
      return "done";
    },
  };
  return [step];
}

const STAYS_IN_CLUSTER =
  "The cluster still migrates over the tailnet (migration: type=insecure), which fails for a node without Tailscale. To revert that, run: tailmox bandwidth undo";

/** The probes with which `tailmox support` collects the state files that contain no secrets. A missing file exits with 1 or 2. */
export function stateProbes(): Record<string, Probe> {
  return Object.fromEntries(
    FILES.filter(({ isShareable }) => isShareable).map(({ state, names }) => {
      const path = state?.path ?? names[0] ?? "";
      const [, directory] = unix(/^(.*)\/[A-Z]+[^/]*$/).exec(path) ?? [];
      const argv: Probe["argv"] = directory ? ["grep", "-E", "-r", "^", directory] : ["cat", "--", path];
      return [`state-${basename(directory ?? path, ".json")}`, { argv, seconds: 15 }];
    }),
  );
}
