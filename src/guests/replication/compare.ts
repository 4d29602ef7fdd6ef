import * as compare from "../../pve/zfs/compare.ts";

export { commonSnapshot, extraSnapshots, isUnchangedReplica, writtenSince } from "../../pve/zfs/compare.ts";
export { lastSyncMs, runTime } from "../../pve/zfs/names.ts";
export type Stream = compare.Stream & { readonly words: readonly string[] };
export const missingStreams = (...args: Parameters<typeof compare.missingStreams>): Stream[] =>
  compare.missingStreams(...args).map((one) => ({ ...one, words: one.args }));
