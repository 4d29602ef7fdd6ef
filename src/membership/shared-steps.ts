import type { Reader } from "../host/host.ts";
import type { Step } from "../host/step.ts";
import { makeBackups } from "../pve/backups.ts";
import { hasStartUnit, removeStartUnit } from "../quorum/no-quorum/unit.ts";

export function backupStep(directory: string, contents = "/etc/pve"): Step {
  const title = `back up ${contents} to ${directory}`;
  return {
    name: "backup",
    isSupporting: true,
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

/** This must come after the host has stopped depending on the tailnet for its quorum. */
export async function planStartUnitRemoval(here: Reader): Promise<Step[]> {
  const step: Step = {
    name: "guests at boot",
    title: "remove the service that starts guests without quorum",
    usually: "usually 1 s",
    do: (host) => removeStartUnit(host).then(() => "removed"),
  };
  return (await hasStartUnit(here)) ? [step] : [];
}

/** A node that leaves or is removed, and what becomes of the guests. */
export interface Parting {
  readonly node: string;
  /** The guests that the cluster no longer has. */
  readonly gone: ReadonlySet<string>;
  /** The node of every other guest, by VMID. */
  readonly homes: ReadonlyMap<string, string>;
  /** The guests that HA must stop managing. */
  readonly outOfHa: ReadonlySet<string>;
  /** The nodes that remain in the cluster. */
  readonly remaining?: readonly string[];
}

/** The keys and certificates that a node shares with its cluster. `pvecm updatecerts` creates new ones. */
export function keysOf(node: string): string[] {
  return [
    ...["priv/authkey.key", "authkey.pub", "authkey.pub.old", "pve-www.key"],
    ...["priv/pve-root-ca.key", "priv/pve-root-ca.srl", "pve-root-ca.pem"],
    ...[`nodes/${node}/pve-ssl.key`, `nodes/${node}/pve-ssl.pem`],
  ];
}
