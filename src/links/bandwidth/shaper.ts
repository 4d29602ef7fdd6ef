import { unitArgument } from "../../host/unit.ts";
import type { Shape } from "../../pve/uplinks.ts";
import SHAPER_TEMPLATE from "./shaper.sh" with { type: "text" };
import { PROBE_PORT } from "./stream.ts";

export const SHAPER_UNIT = "tailmox-bandwidth.service";
export const SHAPER_PATH_UNIT = "tailmox-bandwidth.path";
export const SHAPER = "/var/lib/tailmox/bandwidth.sh";

/**
 * Wanted by tailscaled, and part of it: each start of it makes the interface anew (docs/facts/tailscale.md#full-lines), and
 * a shaper that still runs for the last one has to begin again. Without a limit of starts: past it systemd would also end
 * the path unit, for good.
 */
const SERVICE = `# Written by tailmox bandwidth. Back: tailmox bandwidth undo
[Unit]
Description=tailmox: corosync first on this host's line, the rest shared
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
`;

/** Members come, go, and change their addresses: corosync.conf is where all of that ends up. */
const PATH = `# Written by tailmox bandwidth.
[Unit]
Description=tailmox: new addresses of members

[Path]
PathChanged=/etc/corosync/corosync.conf

[Install]
WantedBy=multi-user.target
`;

/** They start the shaper. No tailmox has to run, nor to be there. */
export const SHAPER_FILES = [
  { path: `/etc/systemd/system/${SHAPER_UNIT}`, text: SERVICE },
  { path: `/etc/systemd/system/${SHAPER_PATH_UNIT}`, text: PATH },
] as const;

/**
 * The text of the shaper for one node. `buffer` is the number of bytes that one TCP stream may need.
 *
 * The script needs only what every Proxmox host has, and looks addresses up when it runs, because they may change.
 * - htb limits the rates, with one class for corosync, one for each node and one for everything else. Each class uses
 *   fq_codel, which lets short streams pass, or a short queue if the kernel lacks fq_codel.
 * - If several nodes together could saturate the downlink, incoming traffic passes through an ifb interface with the
 *   same classes. Each sender knows only its own streams, and its TCP slows down in response.
 * - BBR is set on routes in a table that is consulted just before Tailscale's. As the host's default it would also
 *   apply to its containers (docs/decisions.md#bandwidth).
 *
 * The installed text is compared with this one, so any edit makes the shapers of all clusters count as outdated. That
 * is why the directives for shellcheck are left out.
 */
export function shaperScript({ total, members, received }: Shape, buffer: number): string {
  const rates = [...members].map(([name, kbit]) => `${unitArgument(name)} ${kbit}`);
  return SHAPER_TEMPLATE.replace(/^# shellcheck .*\n/gm, "")
    .replace("@TOTAL@", String(total))
    .replace("@RECEIVED@", String(received))
    .replace("@BUFFER@", String(buffer))
    .replaceAll("@PROBE_PORT@", String(PROBE_PORT))
    .replace("@MEMBERS@", () => rates.join("\n"));
}
