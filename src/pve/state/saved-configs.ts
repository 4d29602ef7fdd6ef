/** The configuration that a guest had when its data was saved. Saved unreplicated changes have none. */

import type { Host, Reader } from "../../host/host.ts";
import { readPveFile } from "../files/pve-files.ts";
import { updatePveFile } from "../files/write.ts";
import { type Failover, nameOf } from "./failovers.ts";

type Saved = Pick<Failover, "guest" | "takenMs">;

/** Only root may read it, because a configuration can contain the hash of a password. */
const SAVED_CONFIGS = "/etc/pve/priv/tailmox-saved";

export function readSavedConfig(node: Reader, saved: Saved): Promise<string | undefined> {
  return readPveFile(node, `${SAVED_CONFIGS}/${nameOf(saved)}.conf`);
}

/** Keeps a configuration that is there already, so that a repeated step cannot replace it. Throws E_PVE_WRITE. */
export async function saveConfig(host: Host, saved: Saved, text: string): Promise<void> {
  if ((await readSavedConfig(host, saved)) !== undefined) return;
  const what = `save the configuration of guest ${saved.guest}`;
  await host.change({ what, undo: "see tailmox help restore" }, (writer) =>
    updatePveFile(writer, `${SAVED_CONFIGS}/${nameOf(saved)}.conf`, (old) => old ?? text),
  );
}

/** Throws E_PVE_WRITE. */
export async function deleteSavedConfig(host: Host, saved: Saved): Promise<void> {
  if ((await readSavedConfig(host, saved)) === undefined) return;
  const what = `delete the saved configuration ${nameOf(saved)}`;
  await host.change({ what, undo: "nothing" }, (writer) =>
    updatePveFile(writer, `${SAVED_CONFIGS}/${nameOf(saved)}.conf`, () => undefined),
  );
}
