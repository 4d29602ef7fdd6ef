import type { UserError } from "../../errors.ts";
import { type StateFile, stateError } from "../../host/state-file.ts";
import { TUNE_STATE } from "../../links/tune/tune.ts";
import { BANDWIDTH_STATE } from "../../pve/state/bandwidth.ts";
import { FAILOVERS_STATE } from "../../pve/state/failovers.ts";
import { HOLDS_STATE } from "../../pve/state/holds.ts";
import { QUEUE_STATE } from "../../pve/state/initial-syncs.ts";
import { LAN_STATE } from "../../pve/state/lan-move.ts";
import { UPGRADE_STATE } from "../../pve/state/upgrade.ts";

/** The state files that every node is asked for, by the name of their probe in facts.ts. */
const PROBED = {
  lanRecord: LAN_STATE,
  lines: BANDWIDTH_STATE,
  tuneRecord: TUNE_STATE,
  firstCopies: QUEUE_STATE,
  upgrade: UPGRADE_STATE,
  takeovers: FAILOVERS_STATE,
  holds: HOLDS_STATE,
};

/** One file that tailmox cannot use. */
export interface UnreadableFile extends Pick<UserError, "message" | "likely" | "fix"> {
  readonly path: string;
}

/** `textOf` returns a probe's answer, or undefined if the file is missing. */
export function unreadableIn(
  node: string,
  textOf: (probe: keyof typeof PROBED) => string | undefined,
): UnreadableFile[] {
  const probes = Object.keys(PROBED) as (keyof typeof PROBED)[];
  // See `takeoversIn` for the empty file.
  return probes
    .filter((probe) => probe !== "takeovers" || textOf(probe) !== "")
    .flatMap((probe) => unreadable(PROBED[probe], textOf(probe), node));
}

export function unreadable(
  file: StateFile<unknown>,
  text: string | undefined,
  node?: string,
): UnreadableFile[] {
  const error = stateError(file, text, node);
  return error ? [{ path: file.path, message: error.message, likely: error.likely, fix: error.fix }] : [];
}
