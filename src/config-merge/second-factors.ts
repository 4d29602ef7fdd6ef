/** Merges priv/tfa.cfg by user and by second factor (docs/dev/facts/proxmox.md#access-control-files). */

import { fieldsOf, isObject, itemsOf, parseJson } from "../host/json.ts";
import { linesOf, mergeSecrets, ownerOfPassword, ownerOfSecret } from "./lines.ts";
import {
  keepCurrent,
  keepRemoval,
  mapVersions,
  mergeMaps,
  mergeValue,
  type TextMerge,
  type Versions,
} from "./three-way.ts";

export const mergeSecondFactors: TextMerge = (texts, onConflict) => {
  const files = mapVersions(texts, (text) => parseJson(text || "{}"));
  // Before Proxmox VE 7.1 the file had one line for each user. It keeps that format until it is next written.
  if (!isObject(files.lost) && !isObject(files.current)) return mergeSecrets(texts, onConflict);
  if (!Object.values(files).every(isObject)) return keepCurrent(texts, "all second factors", onConflict);
  const merged = mergeFields(files, (values, key) =>
    key === "users"
      ? mergeFields(values, (user, name) => mergeUser(user, () => onConflict(name)))
      : keepCurrent(values, key, onConflict),
  );
  return Bun.deepEquals(merged, files.current) ? texts.current : JSON.stringify(merged);
};

/** Removes the entries of some users or tokens from priv/tfa.cfg, priv/token.cfg or priv/shadow.cfg. */
export function withoutSecretsOf(path: string, text: string, isGone: (name: string) => boolean): string {
  const file = fieldsOf(parseJson(text));
  if (file.size === 0) {
    const ownerOf = path === "priv/shadow.cfg" ? ownerOfPassword : ownerOfSecret;
    const staying = linesOf(text).filter((line) => !isGone(ownerOf(line)));
    return staying.length === linesOf(text).length ? text : staying.join("");
  }
  const users = [...fieldsOf(file.get("users"))];
  if (!users.some(([name]) => isGone(name))) return text;
  file.set("users", Object.fromEntries(users.filter(([name]) => !isGone(name))));
  return JSON.stringify(Object.fromEntries(file));
}

/** A user's entry disappears with the last factor, so a missing one counts as empty. */
function mergeUser(user: Versions<unknown>, onConflict: () => void): unknown {
  const merged = mergeFields(user, (values, kind) => {
    if (kind === "recovery") return mergeRecoveryKeys(values, onConflict);
    if (!Array.isArray(values.lost ?? values.current)) return mergeDetails(values, onConflict);
    const factors = mapVersions(
      values,
      (list) => new Map(itemsOf(list).map((one) => [`${fieldsOf(one).get("id")}`, one])),
    );
    // Using a factor changes its counter, so a removal is not reported as a conflict with that.
    const staying = mergeMaps(
      factors,
      (factor) => factor.lost && factor.current && mergeDetails(factor, onConflict),
    );
    return staying.size > 0 ? [...staying.values()] : undefined;
  });
  return Object.keys(merged).length > 0 ? merged : undefined;
}

/** The numbers are counters against replay, and the ends of lockouts. The higher one allows less. */
function mergeDetails(values: Versions<unknown>, onConflict: () => void): unknown {
  const { lost, current } = values;
  if (typeof lost === "number" && typeof current === "number") return Math.max(lost, current);
  if (isObject(lost) && isObject(current))
    return mergeFields(values, (field) => mergeDetails(field, onConflict));
  return keepCurrent(values, "", onConflict);
}

/** A used key is replaced by null. A new set of keys has a new secret, and revokes the old set. */
function mergeRecoveryKeys(sets: Versions<unknown>, onConflict: () => void): unknown {
  if (!sets.lost || !sets.current) return keepRemoval(sets, "", onConflict);
  const secrets = mapVersions(sets, (set) => fieldsOf(set).get("secret"));
  if (secrets.lost !== secrets.current)
    return mergeValue(secrets, () => keepCurrent(secrets, "", onConflict)) === secrets.lost
      ? sets.lost
      : sets.current;
  const keys = mapVersions(sets, (set) => itemsOf(fieldsOf(set).get("entries")));
  return {
    ...sets.current,
    entries: keys.current.map((key, index) => (keys.lost[index] === null ? null : key)),
  };
}

function mergeFields(
  objects: Versions<unknown>,
  resolve: (values: Versions<unknown>, key: string) => unknown,
) {
  return Object.fromEntries(mergeMaps(mapVersions(objects, fieldsOf), resolve));
}
