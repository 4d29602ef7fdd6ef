/** Merges tailmox's own state files by record. It works on the raw JSON, so that the fields of a later release survive. */

import { fieldsOf, isObject, itemsOf, parseJson } from "../host/json.ts";
import { type StateFile, stateError } from "../host/state-file.ts";
import { identityOf } from "../state/records/unknown-fields.ts";
import {
  keepCurrent,
  mapVersions,
  mergeMaps,
  mergeSets,
  type OnConflict,
  type TextMerge,
  type Versions,
} from "./three-way.ts";

export function stateMerge(file: StateFile<unknown>): TextMerge {
  return (texts, onConflict) => {
    const giveUp = () => keepCurrent(texts, "all records", onConflict);
    if (Object.values(texts).some((text) => text !== "" && stateError(file, text))) return giveUp();
    const { base, lost, current } = mapVersions(texts, file.text?.parse ?? parseJson);
    const conflicts: string[] = [];
    // Most of these files are deleted with their last record.
    const files = { base, lost: lost ?? withoutRecords(base), current: current ?? withoutRecords(base) };
    const merged = mergeObjects(files, (entry) => conflicts.push(entry));
    const text = file.text?.format(merged) ?? `${JSON.stringify(merged, null, file.indent)}\n`;
    // If two LANs got the same number, the cards of one would be plugged into the other.
    if (stateError(file, text) || conflicts.some((entry) => entry.startsWith("lans "))) return giveUp();
    conflicts.forEach(onConflict);
    return Bun.deepEquals(merged, files.current) ? texts.current : text;
  };
}

/** Measurements and progress notes. Either side's will do, so a difference is not worth an alert. */
const INCIDENTAL = new Set([
  "rehearsals",
  "nextTests",
  "testQueue",
  "firstTest",
  "testResults",
  "timings",
  "observers",
  "nodeLans",
  "nodeLocations",
  "listings",
  "guestPower",
  "hostData",
  "mirrors",
  "replicas",
  "covered",
  "trouble",
  "notStarted",
  "attempts",
  "endedMs",
  "movingMs",
  "keeper",
  "conflicts",
]);

function mergeObjects(objects: Versions<unknown>, onConflict: OnConflict): Record<string, unknown> {
  const fields = mergeMaps(mapVersions(objects, fieldsOf), (values, name) => {
    const report = INCIDENTAL.has(name) ? () => {} : onConflict;
    if (Array.isArray(values.lost) && Array.isArray(values.current))
      return mergeLists(mapVersions(values, itemsOf), name, report);
    return isObject(values.lost) && isObject(values.current)
      ? mergeObjects(values, report)
      : keepCurrent(values, name, report);
  });
  return Object.fromEntries(fields);
}

function mergeLists(lists: Versions<unknown[]>, name: string, onConflict: OnConflict): unknown[] {
  if (![...lists.lost, ...lists.current].some(isObject)) return mergeSets(lists);
  const records = mapVersions(lists, (list) => new Map(list.map((one) => [identityOf(name, one), one])));
  if (records.lost.size < lists.lost.length || records.current.size < lists.current.length)
    return keepCurrent(lists, name, onConflict);
  const merged = mergeMaps(records, (values, id) => {
    const report = () => onConflict(`${name} ${id}`);
    // A failover's time identifies it, so one that both sides have added is the same failover.
    const isSame = name === "takeovers" || (values.base !== undefined && !INCIDENTAL.has(name));
    return isSame && values.lost && values.current
      ? mergeObjects(values, report)
      : keepCurrent(values, id, report);
  });
  return [...merged.values()];
}

function withoutRecords(content: unknown): unknown {
  const fields = [...fieldsOf(content)].flatMap(([name, value]) => {
    if (name === "schemaVersion") return [[name, value]];
    return Array.isArray(value) ? [[name, []]] : [];
  });
  return Object.fromEntries(fields);
}
