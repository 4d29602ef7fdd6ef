import { z } from "zod";
import type { Host, Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { isMissing } from "../../host/run.ts";
import { parseState, type StateFile } from "../../host/state-file.ts";
import { NO_UPLINKS, type Uplinks, uplinksJson } from "../uplinks.ts";
import { openState } from "./access.ts";

/** It is in /etc/pve, so that every node knows the bandwidth of all others. */
export const BANDWIDTH_FILE = "/etc/pve/tailmox-bandwidth.json";

export const BANDWIDTH_STATE: StateFile<Uplinks> = {
  path: BANDWIDTH_FILE,
  schema: uplinksJson,
  indent: 2,
  records: "the bandwidth of each node's internet connection",
  fix: `delete the measured and entered rates, and measure again: rm ${BANDWIDTH_FILE}; tailmox bandwidth measure`,
  code: "E_BANDWIDTH_FILE",
};

/** Throws E_BANDWIDTH_FILE if the file is damaged. */
export async function readUplinks(reader: Reader): Promise<Uplinks> {
  return parseUplinks(await reader.text(BANDWIDTH_FILE));
}

/** Throws E_BANDWIDTH_FILE. */
export function parseUplinks(text: string | undefined): Uplinks {
  return parseState(BANDWIDTH_STATE, text) ?? NO_UPLINKS;
}

/** Several nodes write the file, so `edit` gets its present content. Throws E_BANDWIDTH_FILE or E_PVE_WRITE. */
export function updateUplinks(host: Host, edit: (known: Uplinks) => Uplinks): Promise<void> {
  const change = { what: `write ${BANDWIDTH_FILE}`, undo: `rm ${BANDWIDTH_FILE}` };
  return openState(host, BANDWIDTH_STATE).update(change, (current) => {
    const next = edit(current ?? NO_UPLINKS);
    return !current && Bun.deepEquals(next, NO_UPLINKS) ? undefined : next;
  });
}

/** The script that `tailmox bandwidth apply` installs on each node. */
export const SHAPER = "/var/lib/tailmox/bandwidth.sh";

/** Whose traffic shaping is on a node's tailscale0. */
export type Shaping = "ours" | "nothing" | "no tc" | { readonly foreign: string };

export async function readShaping(reader: Reader): Promise<Shaping> {
  const result = await reader.run(["tc", "-json", "qdisc", "show", "dev", "tailscale0"], {
    timeoutMs: 10_000,
  });
  return isMissing(result) ? "no tc" : parseShaping(result.stdout);
}

/** Reads `tc -json qdisc show dev tailscale0`. */
export function parseShaping(text: string): Exclude<Shaping, "no tc"> {
  const root = qdiscs.safeParse(parseJson(text)).data?.find((one) => one.root);
  // The qdisc that the kernel creates by default has the handle 0.
  if (!root || root.handle === "0:") return "nothing";
  return root.handle === "7a11:" ? "ours" : { foreign: `${root.kind} ${root.handle}` };
}

const qdiscs = z.array(
  z.object({
    kind: z.string().regex(/^\w{1,20}$/),
    handle: z.string().regex(/^[0-9a-f]{0,4}:$/),
    root: z.boolean().default(false),
  }),
);
