import { messageOf, UserError } from "../../errors.ts";
import { readGiven } from "../../host/given-file.ts";
import { readLocalFile } from "../../host/local.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../pve/corosync/files.ts";
import type { SettingsFor } from "./advice.ts";
import { type ForecastOptions, outlookOf } from "./forecast.ts";
import type { OnIgnored } from "./given-json.ts";
import { parseGivenSettings } from "./given-settings.ts";
import type { Mesh } from "./mesh.ts";
import { ringOrder } from "./ring.ts";
import { PROXMOX_DEFAULTS, parseSettingsFile, type TotemSettings, tunedSettings } from "./timers.ts";

/** Resolves the value of `--settings` or `--to`. The `tuned` settings are derived from the mesh. */
export async function chooseSettings(which: string, onIgnored: OnIgnored): Promise<SettingsFor> {
  if (which === "tuned") return (mesh, order) => tunedSettings(mesh, order).settings;
  if (which === "pve-8" || which === "pve-9") return () => PROXMOX_DEFAULTS[which];
  if (which === "current") {
    const settings = await currentSettings();
    return () => settings;
  }
  const text = await readGiven(which).catch((cause: unknown) => {
    throw badSettingsFile(which, `it cannot be read (${messageOf(cause)})`);
  });
  const settings = parseGivenSettings(text, which, onIgnored);
  return () => settings;
}

/** Reads the settings of this host's cluster. It may run without root, which cannot read the file in /etc/pve. */
async function currentSettings(): Promise<TotemSettings> {
  for (const file of [MASTER_CONF, LOCAL_CONF]) {
    const text = await readLocalFile(file).then(String, () => undefined);
    if (text !== undefined) return parseSettingsFile(text, file);
  }
  throw new UserError("E_NEEDS_MATRIX", "--settings current: no corosync.conf can be read on this host.", {
    likely: "this host is not in a cluster, or you are not root",
    fix: "run the command as root on a node, or pass a copy of corosync.conf with --settings FILE",
  });
}

/**
 * Decides whether to assume a libknet that brings links up quickly. Proxmox VE 9 has 1.31, which does, whereas version
 * 8 may have 1.25. If the version is unknown, the slower one is assumed, with which the ring breaks up to twice as
 * often.
 */
export function hasFastDataUp(settings: string, measured?: { readonly fastDataUp: boolean }): boolean {
  return measured ? measured.fastDataUp : settings === "pve-9";
}

function badSettingsFile(file: string, why: string): UserError {
  return new UserError("E_SETTINGS", `--settings ${file}: ${why}.`, {
    likely: "a typo",
    fix: "specify current, pve-8, pve-9, tuned, or the path of a corosync.conf",
  });
}

/** Forecasts a second set of settings for comparison: the tuned ones, or Proxmox's if the tuned ones were requested. */
export function alternativeTo(
  settings: string,
  mesh: Mesh,
  options: ForecastOptions,
  measured?: { readonly fastDataUp: boolean },
) {
  const name = settings === "tuned" ? "pve-9" : "tuned";
  const order = ringOrder(mesh);
  const totem = name === "tuned" ? tunedSettings(mesh, order).settings : PROXMOX_DEFAULTS[name];
  const fastDataUp = hasFastDataUp(name, measured);
  return { name, outlook: outlookOf(mesh, order, totem, { ...options, runs: options.runs / 4, fastDataUp }) };
}
