import type { Host } from "../../host/host.ts";
import { fillIn } from "../../host/script.ts";
import { unitArgument, unitFile } from "../../host/unit.ts";
import { unix } from "../../host/unix-text.ts";
import { readShaping, SHAPER, type Shaping } from "../../state/records/bandwidth.ts";
import { type Shape, shapeOf, type Uplinks } from "../../state/uplinks.ts";
import SHAPER_TEMPLATE from "./shaper.sh" with { type: "text" };
import { PROBE_PORT } from "./stream.ts";

/**
 * The service is tied to tailscaled, which recreates its interface at every start (docs/dev/facts/tailscale.md#full-lines),
 * so a shaper that is still working on the old interface must start again. There is no start limit, because reaching it
 * would also stop the path unit permanently. Neither unit needs tailmox to be installed.
 */
export const SHAPER_SERVICE = unitFile(
  "tailmox-bandwidth.service",
  `# Written by tailmox bandwidth. To remove it: tailmox bandwidth undo
[Unit]
Description=tailmox: shapes traffic on the uplink, with priority for corosync
After=tailscaled.service
PartOf=tailscaled.service
StartLimitIntervalSec=0

[Service]
Type=oneshot
ExecStart=/bin/sh ${SHAPER} start
Restart=on-failure
RestartSec=30

[Install]
WantedBy=tailscaled.service
`,
);

/** This reruns the shaper when nodes join, leave or change their addresses, all of which changes corosync.conf. */
export const SHAPER_WATCH = unitFile(
  "tailmox-bandwidth.path",
  `# Written by tailmox bandwidth.
[Unit]
Description=tailmox: updates traffic shaping when the nodes or their addresses change

[Path]
PathChanged=/etc/corosync/corosync.conf

[Install]
WantedBy=multi-user.target
`,
);

/**
 * The text of the shaper for one node. `buffer` is the number of bytes that one TCP stream may need.
 *
 * The script needs only what every Proxmox host has, and looks addresses up when it runs, because they may change.
 * - htb limits the rates, with one class for corosync, one for each node and one for everything else. Each class uses
 *   fq_codel, which lets short streams pass, or a short queue if the kernel lacks fq_codel.
 * - If several nodes together could saturate the downlink, incoming traffic passes through an ifb interface with the
 *   same classes. Each sender knows only its own streams, and its TCP slows down in response.
 * - BBR is set on routes in a table that is consulted just before Tailscale's. As the host's default it would also
 *   apply to its containers (docs/dev/decisions.md#bandwidth).
 *
 * The installed text is compared with this one, so any edit makes the shapers of all clusters count as outdated. That
 * is why the directives for shellcheck are left out.
 */
export function shaperScript({ total, members, received }: Shape, buffer: number): string {
  const rates = [...members].map(([name, kbit]) => `${unitArgument(name)} ${kbit}`);
  return fillIn(SHAPER_TEMPLATE.replace(unix(/^# shellcheck .*\n/gm), ""), {
    TOTAL: total,
    MEMBERS: rates.join("\n"),
    RECEIVED: received,
    BUFFER: buffer,
    PROBE_PORT,
  });
}

/** Returns the shaper for the recorded rates, or undefined if this node's rates are unknown. */
export function wantedShaper(name: string, uplinks: Uplinks): string | undefined {
  const shape = shapeOf(name, uplinks);
  return shape && shaperFor(shape);
}

export function shaperFor(shape: Shape): string {
  return shaperScript(shape, bufferFor(shape));
}

/** Returns the limits in an installed shaper. */
export function parseShaper(text: string): Shape | undefined {
  const [, total, members = "", received] =
    unix(/^total=(\d+)\nmembers='([^']*)'\nreceived=(\d+)$/m).exec(text) ?? [];
  if (total === undefined) return undefined;
  const rates = [...members.matchAll(unix(/^(\S+) (\d+)$/gm))].map(
    ([, name = "", kbit]) => [name, Number(kbit)] as const,
  );
  return { total: Number(total), members: new Map(rates), received: Number(received) };
}

/**
 * Returns the buffer that a stream needs to saturate the uplink at an RTT of 300 ms. It is four times the data in
 * flight: twice because BBR sends ahead, and twice again because the kernel counts its overhead per packet. It is only
 * a limit, and shorter paths use less.
 */
function bufferFor({ total }: Shape): number {
  return Math.min(MOST_BUFFER, Math.round((4 * total * 300) / 8));
}

const MOST_BUFFER = 64_000_000;

/** Returns true if the node's traffic is shaped according to the recorded rates. */
export function isShaped(
  name: string,
  { shaping, shaper }: Pick<NodeUplink, "shaping" | "shaper">,
  uplinks: Uplinks,
): boolean {
  return shaping === "ours" && shaper === wantedShaper(name, uplinks);
}

/** A node with the state of its traffic shaping. */
export interface NodeUplink {
  readonly host: Host;
  readonly address: string;
  readonly shaping: Shaping;
  /** The text of the installed shaper. */
  readonly shaper: string | undefined;
}

export async function readNodeUplink(host: Host, address: string): Promise<NodeUplink> {
  const [shaping, shaper] = await Promise.all([readShaping(host), host.text(SHAPER)]);
  return { host, address, shaping, shaper };
}
