/** Lists the settings of a cluster for `tailmox config`. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { plain } from "../host/log.ts";
import { noCluster } from "../pve/membership.ts";
import { SETTINGS } from "../state/settings/keys.ts";
import { readSettings, type Setting, type Settings } from "../state/settings/settings.ts";
import type { KnownSetting } from "./change.ts";
import { SWITCHES } from "./switches.ts";

interface ListedSetting {
  readonly key: string;
  /** "invalid" means that this release cannot use the value, and "unknown" that it does not know the key. */
  readonly state: "set" | "default" | "invalid" | "unknown";
  /** It is null unless the setting is set and known not to be a secret. */
  readonly value: string | null;
  readonly secret: boolean;
  readonly default: string | null;
  readonly meaning: string;
}

/**
 * Expands keys such as site.NODE for every node or storage, and for each name that still has a value. Throws
 * E_NO_CLUSTER or E_STATE_FILE.
 */
export async function readKnownSettings(
  cluster: Cluster,
): Promise<{ readonly settings: Settings; readonly known: readonly KnownSetting[] }> {
  const [{ members, storages }, settings] = await Promise.all([cluster.config(), readSettings(cluster.here)]);
  if (members.size === 0) throw noCluster(await cluster.ownName());
  if (settings.error) throw settings.error;
  const known = SETTINGS.flatMap((declared) => {
    const [, prefix, placeholder] = /^(.+\.)([A-Z]+)$/.exec(declared.key) ?? [];
    if (prefix === undefined) return { setting: declared, declared };
    const names = placeholder === "NODE" ? [...members.keys()] : storages.map(({ id }) => id);
    const stored = [...settings.texts.keys()].filter((key) => key.startsWith(prefix));
    const keys = new Set([...names.map((name) => `${prefix}${name}`), ...stored]);
    return [...keys].map((key) => ({ setting: { ...declared, key }, declared }));
  });
  return { settings, known };
}

export async function listSettings(cluster: Cluster): Promise<ListedSetting[]> {
  const { settings, known } = await readKnownSettings(cluster);
  const stored = SETTINGS.flatMap((declared) => {
    const set = known.filter((one) => one.declared === declared && settings.texts.has(one.setting.key));
    return (set.length > 0 ? set.map(({ setting }) => setting) : [declared]).map((one) =>
      listed(one, settings),
    );
  });
  const switches = SWITCHES.map(async (one): Promise<ListedSetting> => {
    const found = await one.read(cluster).then(
      (value) => ({ state: value === undefined ? "default" : "set", value: value ?? null }) as const,
      (error: unknown) => ({ state: invalidIfUnreadable(error), value: null }),
    );
    return { key: one.key, ...found, secret: false, default: one.byDefault, meaning: one.meaning };
  });
  const meaning = "This release of tailmox does not know this setting, and leaves it alone.";
  const unknown = [...settings.texts.keys()]
    .filter((key) => !known.some(({ setting }) => setting.key === key))
    .map(
      (key): ListedSetting => ({ key, state: "unknown", value: null, secret: false, default: null, meaning }),
    );
  return [...stored, ...(await Promise.all(switches)), ...unknown];
}

function invalidIfUnreadable(error: unknown): "invalid" {
  if (error instanceof UserError) return "invalid";
  throw error;
}

function listed({ key, meaning, byDefault, isSecret, schema }: Setting, { texts }: Settings): ListedSetting {
  const text = texts.get(key);
  const state = text === undefined ? "default" : schema.safeParse(text).success ? "set" : "invalid";
  const value = isSecret && text !== "off" ? null : (text ?? null);
  return { key, state, value, secret: isSecret ?? false, default: byDefault, meaning };
}

/** Keys with the same meaning, such as the sites of all nodes, share one explanation. */
export function settingLines(settings: readonly ListedSetting[]): string[] {
  const width = Math.max(...settings.map(({ key }) => key.length));
  const lines = settings.flatMap((one, index) => {
    const line = plain(`${one.key.padEnd(width)}  ${shownValue(one)}`).replace(/\s/g, " ");
    if (settings[index + 1]?.meaning === one.meaning) return [line];
    const byDefault = one.state === "default" || one.default === null ? "" : ` Default: ${one.default}.`;
    return [line, ...wrap(`${one.meaning}${byDefault}`, "    ", "    ")];
  });
  return [...lines, "", "To change a setting: tailmox config set KEY VALUE"];
}

function shownValue({ state, value, default: byDefault }: ListedSetting): string {
  if (state === "default") return `(default: ${byDefault})`;
  if (state === "invalid") return `INVALID: ${value ?? "see tailmox doctor"}`;
  return value ?? "(set, but not shown)";
}
