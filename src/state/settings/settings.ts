/** Reads and changes the cluster's settings. keys.ts declares them, and src/parts/part.ts says how they take effect. */

import type { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { keepSecret } from "../../host/log.ts";
import { type StateFile, stateError, usableState } from "../../host/state-file.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { openState } from "../records/access.ts";
import { SECRETS_STATE, SETTINGS_STATE, type StoredSettings } from "../records/settings.ts";

export interface Setting<T = unknown> {
  /** A key that ends with ".NODE" exists once for each node; see `forNode`. */
  readonly key: string;
  /** One or two sentences for `tailmox config` and the manual, which also say what values it takes. */
  readonly meaning: string;
  /** What applies while it is not set, in a few words. */
  readonly byDefault: string;
  /** Parses a value. The messages for a secret must not quote it. */
  readonly schema: z.ZodType<T, string>;
  /** Converts other spellings to the stored one; see spelling.ts. */
  readonly spell?: (text: string) => string;
  /** The words besides `byDefault` with which people ask for the default. */
  readonly unsetBy?: readonly string[];
  /** Says in a plan what a valid value means, if that is not obvious. */
  readonly explain?: (text: string) => string[];
  /** It is stored where only root can read it, and is never shown or taken from the command line. */
  readonly isSecret?: true;
  /** `config unset` stores "off", because without a value the nodes would adopt what they have installed again. */
  readonly unsetsToOff?: true;
}

export function forNode<T>(setting: Setting<T>, node: string): Setting<T> {
  return { ...setting, key: setting.key.replace(/NODE$/, () => node) };
}

/** A setting and its new value, or undefined to unset it. */
export type SettingChange = readonly [setting: Setting, value: string | undefined];

export interface Settings {
  /** The stored values by key, including those that this release does not know. */
  readonly texts: ReadonlyMap<string, string>;
  /** Why a file of settings cannot be used. */
  readonly error: UserError | undefined;
  /** Returns undefined only if it is not set. Throws E_STATE_FILE if its file or its value cannot be used. */
  get<T>(setting: Setting<T>): T | undefined;
  /** For reports, which show `error` separately: returns undefined instead of throwing. */
  peek<T>(setting: Setting<T>): T | undefined;
  /** The settings as they would be after these changes. */
  with(changes: readonly SettingChange[]): Settings;
}

/** Throws only if /etc/pve is not mounted. */
export async function readSettings(here: Reader): Promise<Settings> {
  const [text, secrets] = await Promise.all([
    readPveFile(here, SETTINGS_STATE.path),
    readPveFile(here, SECRETS_STATE.path),
  ]);
  return parseSettings(text, secrets);
}

/** Undefined stands for no file. */
export function parseSettings(text: string | undefined, secrets?: string): Settings {
  const hidden = usableState(SECRETS_STATE, secrets)?.settings ?? {};
  for (const value of Object.values(hidden)) for (const line of value.split("\n")) keepSecret(line);
  const texts = new Map(Object.entries({ ...usableState(SETTINGS_STATE, text)?.settings, ...hidden }));
  return settingsOf(texts, stateError(SETTINGS_STATE, text), stateError(SECRETS_STATE, secrets));
}

function settingsOf(
  texts: ReadonlyMap<string, string>,
  publicError: UserError | undefined,
  secretError: UserError | undefined,
): Settings {
  const parse = <T>({ key, schema }: Setting<T>) =>
    texts.has(key) ? schema.safeParse(texts.get(key)) : undefined;
  return {
    texts,
    error: publicError ?? secretError,
    get(setting) {
      const error = setting.isSecret ? secretError : publicError;
      if (error) throw error;
      const parsed = parse(setting);
      if (!parsed?.error) return parsed?.data;
      throw new UserError("E_STATE_FILE", `the setting ${setting.key} has an invalid value`, {
        likely: `it was edited by hand, or set by a newer tailmox: ${parsed.error.issues[0]?.message}`,
        fix: `update tailmox on this node, or set it again: tailmox config set ${setting.key} ${setting.isSecret ? "-" : "VALUE"}`,
      });
    },
    peek: (setting) => parse(setting)?.data,
    with: (changes) => settingsOf(changed(texts, changes), publicError, secretError),
  };
}

function changed(texts: Iterable<readonly [string, string]>, changes: readonly SettingChange[]) {
  const next = new Map(texts);
  for (const [{ key }, value] of changes) {
    if (value === undefined) next.delete(key);
    else next.set(key, value);
  }
  return next;
}

/** Stores the changes, and writes nothing if they are stored already. Throws E_STATE_FILE or E_PVE_WRITE. */
export function writeSettings(here: Host, changes: readonly SettingChange[]): Promise<void> {
  return store(here, changes, () => true);
}

/**
 * The same for what tailmox has detected: a setting that has a value by now keeps it. Changes that depend on other
 * settings are given as a function, which is called again if another node has written in between. It handles no secrets.
 */
export function proposeSettings(here: Host, changes: Proposal): Promise<void> {
  return store(here, changes, (present) => present === undefined);
}

type Proposal = readonly SettingChange[] | ((current: Settings) => readonly SettingChange[]);

async function store(
  here: Host,
  proposal: Proposal,
  mayReplace: (present: string | undefined) => boolean,
): Promise<void> {
  const changesOf = (stored: StoredSettings | undefined) =>
    typeof proposal === "function"
      ? proposal(settingsOf(new Map(Object.entries(stored?.settings ?? {})), undefined, undefined))
      : proposal;
  const changes =
    typeof proposal === "function" ? changesOf(await openState(here, SETTINGS_STATE).read()) : proposal;
  // The secrets come first, so that nothing is switched on without them.
  for (const file of [SECRETS_STATE, SETTINGS_STATE]) {
    const isOwn = ([setting]: SettingChange) => fileOf(setting) === file;
    const own = changes.filter(isOwn);
    if (own.length === 0) continue;
    const change = { what: own.map(describeChange).join("; "), undo: "tailmox config set, or config unset" };
    await openState(here, file).update(change, (current) => {
      const allowed = changesOf(current)
        .filter(isOwn)
        .filter(([{ key }]) => mayReplace(current?.settings[key]));
      const next = [...changed(Object.entries(current?.settings ?? {}), allowed)];
      if (!current && next.length === 0) return undefined;
      return { ...current, settings: Object.fromEntries(next.sort(([a], [b]) => (a < b ? -1 : 1))) };
    });
  }
}

function fileOf({ isSecret }: Setting): StateFile<StoredSettings> {
  return isSecret ? SECRETS_STATE : SETTINGS_STATE;
}

/** A line for a plan or the log. */
export function describeChange([{ key, isSecret }, value]: SettingChange): string {
  if (value === undefined) return `unset ${key}`;
  return isSecret && value !== "off" ? `set ${key}` : `set ${key} to ${value}`;
}
