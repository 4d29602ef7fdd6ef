import type { Writer } from "../../host/host.ts";
import { PROXMOX_MS } from "../ask.ts";

/** Starts the guests that are set to start at boot. A failure is ignored. */
export async function startBootGuests(writer: Writer, node: string): Promise<void> {
  await writer.run(["pvesh", "create", `/nodes/${node}/startall`], { timeoutMs: PROXMOX_MS });
}
