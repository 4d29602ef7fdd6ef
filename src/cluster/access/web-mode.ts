/** Remembers the mode of `tailmox up --web`, so that a later run does not publish a hostname against the owner's will. */

import type { Host, Reader } from "../../host/host.ts";
import { parseState, usableState } from "../../host/state-file.ts";
import { replaceState } from "../../state/records/access.ts";
import { WEB_STATE, type WebMode } from "../../state/records/web.ts";
import { NODE_WEB, WEB } from "../../state/settings/keys.ts";
import { forNode, readSettings, type Settings } from "../../state/settings/settings.ts";

type Chosen = Exclude<WebMode, "auto">;

/**
 * Returns the mode that was chosen for this host, and the one that its cluster has for nodes without such a choice.
 * `member` is a node of the cluster that the host is in, or is about to join. Throws E_STATE_FILE.
 */
export async function readWebModes(host: Reader, node: string, member: Reader) {
  const [text, settings] = await Promise.all([host.text(WEB_STATE.path), readSettings(member)]);
  const local = parseState(WEB_STATE, text);
  const own = local?.isNew ? local.mode : (settings.get(forNode(NODE_WEB, node)) ?? local?.mode);
  return { own: chosen(own), usual: usualMode(settings) };
}

function usualMode(settings: Settings): Chosen | undefined {
  const modes = [...settings.texts].filter(([key, mode]) => key.startsWith(`${WEB.key}.`) && mode !== "auto");
  const isPrivate = modes.length > 0 && modes.every(([, mode]) => mode === "none");
  return chosen(settings.get(WEB)) ?? (isPrivate ? "none" : undefined);
}

function chosen(mode: WebMode | undefined): Chosen | undefined {
  return mode === "auto" ? undefined : mode;
}

/** It also replaces a damaged file. */
export async function recordWebMode(host: Host, mode: WebMode, { isNew }: { isNew: boolean }): Promise<void> {
  if (Bun.deepEquals(usableState(WEB_STATE, await host.text(WEB_STATE.path)), { mode, isNew })) return;
  await replaceState(host, WEB_STATE, { mode, isNew }, "tailmox up --web MODE");
}
