import { diffChars } from "diff";
import { z } from "zod";
import { parseJson } from "../../host/json.ts";
import { looksLikeJson, type OnIgnored, quoted, repeatedKey, unknownKeys } from "./given-json.ts";
import { MOST_HOSTS } from "./matrix.ts";
import {
  badSettings,
  jsonSettings,
  parseSettingsFile,
  type TotemSettings,
  totemSettings,
  totemTimers,
} from "./timers.ts";

const MODELLED = Object.keys(totemSettings.shape);
/** Proxmox or tailmox writes these keys. They have no bearing on the timeouts, so they need no mention. */
const IRRELEVANT =
  /^(?:version|config_version|cluster_name|ip_version|link_mode|netmtu|secauth|crypto_\w+|transport|linknumber|knet_link_priority|bindnetaddr|ringnumber)$/;
/** Larger values are mistakes, and would make the simulation slow. */
const MOST: Readonly<Record<string, number>> = {
  token_coefficient: 10_000,
  token_retransmits_before_loss_const: 1000,
  knet_pong_count: 200,
};
const MOST_MS = 600_000;
const MOST_RETRANSMITS = 2500;

/**
 * Parses a settings file that the user has named. Unlike a cluster's own corosync.conf, which corosync has accepted, it
 * may contain mistakes, so every line or key that has no effect is named. Throws E_SETTINGS.
 */
export function parseGivenSettings(text: string, file: string, onIgnored: OnIgnored): TotemSettings {
  const isJson = looksLikeJson(text);
  const lines = text.split(/\r\n?|\n/);
  const invalid = (why: string) => badSettings(file, why);
  const ignore = (sentence: string) => onIgnored(`${file}: ${sentence}.`);
  const unknown = (key: string, where = "") => {
    const meant = MODELLED.find((known) => isTypo(key, known));
    if (meant) throw invalid(`${where}the key ${quoted(key)} is not understood, and probably means ${meant}`);
    if (!IRRELEVANT.test(key))
      ignore(`${where}the key ${quoted(key)} is ignored, because tailmox does not use it`);
  };
  if (isJson) checkJson(text, { invalid, ignore, unknown });
  // Without the word, the file may hold anything, such as passwords, so nothing of it is shown.
  else if (/^\s*totem\b/im.test(text)) checkConf(lines, { invalid, ignore, unknown });
  const settings = parseSettingsFile(isJson ? text : lines.join("\n"), file);
  for (const [key, value = 0] of Object.entries(settings)) {
    const most = MOST[key] ?? MOST_MS;
    if (value > most) throw invalid(`${key} is ${value}, and the forecast supports at most ${most}`);
  }
  if (totemTimers(settings, 2).retransmitMs < 30)
    throw invalid("the token would be retransmitted after less than 30 ms, which corosync does not allow");
  const { tokenMs, retransmitMs } = totemTimers(settings, MOST_HOSTS);
  if (tokenMs / retransmitMs > MOST_RETRANSMITS)
    throw invalid(
      `with token_retransmit this short, the token could be sent more than ${MOST_RETRANSMITS} times`,
    );
  return settings;
}

interface Findings {
  invalid(why: string): Error;
  ignore(sentence: string): void;
  unknown(key: string, where?: string): void;
}

function checkJson(text: string, { invalid, unknown, ignore }: Findings): void {
  const raw = parseJson(text);
  if (raw === undefined) return;
  const repeated = repeatedKey(text);
  if (repeated) throw invalid(repeated);
  const settings = jsonSettings.catch({}).parse(raw);
  for (const key of unknownKeys(settings, MODELLED)) unknown(key);
  if (!z.object({ totem: z.object({}) }).safeParse(raw).success) return;
  for (const key of unknownKeys(raw, ["totem"]))
    ignore(`the key ${quoted(key)} is ignored, because it is outside totem`);
}

function checkConf(lines: readonly string[], { invalid, unknown, ignore }: Findings): void {
  const open: string[] = [];
  const seen = new Map<string, number>();
  for (const [index, raw] of lines.entries()) {
    const text = raw.replace(/#.*/, "").trim();
    const line = `line ${index + 1}`;
    const [, section] = /^(\w+)\s*\{$/.exec(text) ?? [];
    const [, key, value = ""] = /^([\w.]+)\s*:\s*(.*)$/.exec(text) ?? [];
    const isRead = ["totem", "totem.interface"].includes(open.join("."));
    const isMisplaced = !isRead || (open.length > 1 && !key?.startsWith("knet_"));
    if (section !== undefined) {
      if (open.push(section) > 20) throw invalid(`${line} is nested too deeply`);
      if (open.join(".") !== "totem") continue;
      if (seen.has(section)) throw invalid(`${line} begins a second totem section`);
      seen.set(section, index + 1);
    } else if (text === "}") open.pop();
    else if (key === undefined) {
      if (text !== "")
        throw invalid(`${line}, ${quoted(text)}, is neither "key: value" nor "section {" nor "}"`);
    } else if (!MODELLED.includes(key)) {
      if (isRead || key.startsWith("totem.")) unknown(key, `${line}: `);
    } else if (isMisplaced)
      ignore(`${line}: ${key} is ignored, because it is not directly in the totem section`);
    else {
      if (!/^\d+$/.test(value)) throw invalid(`${line}: ${key} needs a whole number without a unit`);
      if (seen.has(key))
        ignore(`${key} is set in lines ${seen.get(key)} and ${index + 1}, and only one of them counts`);
      seen.set(key, index + 1);
    }
  }
}

/** netmtu is a key of corosync, and no misspelling of knet_mtu. */
function isTypo(key: string, known: string): boolean {
  if (key === "netmtu") return false;
  const letters = (name: string) => name.toLowerCase().replace(/^totem\.|[\s_-]/g, "");
  return diffChars(letters(key.slice(0, 100)), letters(known), { maxEditLength: 2 }) !== undefined;
}
