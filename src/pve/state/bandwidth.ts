import { z } from "zod";
import type { Host, Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { isMissing } from "../../host/run.ts";
import { parseState, type StateFile } from "../../host/state-file.ts";
import { SHAPER, shaperScript } from "../../links/bandwidth/shaper.ts";
import { NO_UPLINKS, type Shape, shapeOf, type Uplinks, uplinksJson } from "../uplinks.ts";

/** In /etc/pve, so that every member knows the lines of all. */
export const BANDWIDTH_FILE = "/etc/pve/tailmox-bandwidth.json";

export const BANDWIDTH_STATE: StateFile<Uplinks> = {
  path: BANDWIDTH_FILE,
  schema: uplinksJson,
  indent: 2,
  records: "the bandwidth of each node's internet connection",
  fix: `delete the measured and entered rates, and measure again: rm ${BANDWIDTH_FILE}; tailmox bandwidth measure`,
  code: "E_BANDWIDTH_FILE",
};

/** What is known of the lines. Throws E_BANDWIDTH_FILE where the file is damaged. */
export async function readUplinks(reader: Reader): Promise<Uplinks> {
  return parseUplinks(await reader.text(BANDWIDTH_FILE));
}

/** Throws E_BANDWIDTH_FILE. */
export function parseUplinks(text: string | undefined): Uplinks {
  return parseState(BANDWIDTH_STATE, text) ?? NO_UPLINKS;
}

export async function writeUplinks(host: Host, lines: Uplinks): Promise<void> {
  const change = { what: `write ${BANDWIDTH_FILE}`, undo: `rm ${BANDWIDTH_FILE}` };
  await host.change(change, (writer) =>
    writer.write(BANDWIDTH_FILE, `${JSON.stringify(lines, null, 2)}\n`, 0o640),
  );
}

/** What shapes the tunnel's interface of a host. */
export type Shaping = "ours" | "nothing" | "no tc" | { readonly foreign: string };

/** One member as far as its line matters. */
export interface NodeUplink {
  readonly host: Host;
  readonly address: string;
  readonly shaping: Shaping;
  /** The text of the shaper there. */
  readonly shaper: string | undefined;
}

export async function readNodeUplink(host: Host, address: string): Promise<NodeUplink> {
  const [shaping, shaper] = await Promise.all([readShaping(host), host.text(SHAPER)]);
  return { host, address, shaping, shaper };
}

async function readShaping(reader: Reader): Promise<Shaping> {
  const result = await reader.run(["tc", "-json", "qdisc", "show", "dev", "tailscale0"], {
    timeoutMs: 10_000,
  });
  return isMissing(result) ? "no tc" : parseShaping(result.stdout);
}

/** Reads `tc -json qdisc show dev tailscale0`. */
export function parseShaping(text: string): Exclude<Shaping, "no tc"> {
  const root = qdiscs.safeParse(parseJson(text)).data?.find((one) => one.root);
  // What the kernel gives an interface by itself has the handle 0.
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

/** The shaper that fits what is known now; undefined where nothing is known of this host's line. */
export function wantedShaper(name: string, lines: Uplinks): string | undefined {
  const shape = shapeOf(name, lines);
  return shape && shaperScript(shape, bufferFor(shape));
}

/**
 * Bytes that a stream needs to fill the line to the other side of the world, 300 ms away: what is on its way, twice,
 * since BBR sends ahead, and twice again, since the kernel counts a packet with all that it keeps beside it. It is no
 * more than a limit: a shorter way takes less.
 */
function bufferFor({ total }: Shape): number {
  return Math.min(MOST_BUFFER, Math.round((4 * total * 300) / 8));
}

const MOST_BUFFER = 64_000_000;

/** Whether a member shares its line by what is known now. */
export function isShared(
  name: string,
  { shaping, shaper }: Pick<NodeUplink, "shaping" | "shaper">,
  lines: Uplinks,
): boolean {
  return shaping === "ours" && shaper === wantedShaper(name, lines);
}
