/** The flags of `tailmox up`, most of which `tailmox setup` takes as well. */

import { z } from "zod";
import { siteFlag } from "../membership/up/site.ts";
import type { Risk } from "../membership/up/types.ts";
import { START_WITHOUT_QUORUM, WEB } from "../state/settings/keys.ts";
import { wordFlagFor } from "../state/settings/spelling.ts";
import { changeFlags, type Flags, type Given } from "./command.ts";
import { clusterName, duration, loginFlags, newHostname, riskFlag } from "./flags.ts";
import { serviceName, tagFlag } from "./tailnet-flags.ts";

export const UP_RISKS: Readonly<Record<Risk, string>> = {
  "lose-ssh": "turn off a Tailscale setting or tag the host, although that may end an SSH session",
  cgnat: "this host uses 100.64.0.0/10 outside the tailnet, and Tailscale's firewall drops that traffic",
  "router-guest":
    "this host's router, DNS or control server is one of its own guests, and start-without-quorum does not cover it",
  "storage-name": "a storage names a node as its server, and will be reached over the tailnet",
  "firewall-switch": "joining turns this host's firewall on or off, to match the cluster",
  "weaker-login": "joining removes a second factor or another restriction from a login on this host",
  "udp-unproven": "corosync's UDP ports to a peer could not be tested",
  "forecast-red": "the forecast says that the cluster will be unstable on these links",
};

export const upFlags = {
  ...loginFlags,
  loginTimeout: [
    "--login-timeout <TIME>",
    "how long to wait for a browser login or for device approval",
    duration("5s", "1d").prefault("10m"),
  ],
  web: [
    "--web <MODE>",
    "HTTPS for the web interface: serve (port 443), cert (port 8006) or none; serve and cert publish the hostname permanently (default: the remembered mode, or serve if possible)",
    wordFlagFor(WEB, z.enum(["serve", "cert", "none"], "serve, cert or none")),
  ],
  service: [
    "--service <SERVICE>",
    "advertise this Tailscale Service, such as svc:tailmox, as one name for the web interface of all nodes",
    serviceName.optional(),
  ],
  staging: [
    "--staging",
    "only set up Tailscale and fetch a certificate, and join later; the certificate publishes the hostname permanently (--web none skips it)",
  ],
  // A LAN move runs this on the other nodes.
  webOnly: ["--web-only", ""],
  webLater: ["--web-later", ""],
  toLan: ["--to-lan", "move a cluster from the tailnet back to its original LAN"],
  clusterName: [
    "--cluster-name <NAME>",
    "name of a new cluster, at most 15 characters",
    clusterName.default("tailmox"),
  ],
  site: [
    "--site <NAME>",
    "name of this host's site (default: detected); with HOST arguments, that of the new nodes, or HOST=NAME,HOST=NAME",
    siteFlag.optional(),
  ],
  startWithoutQuorum: [
    "--start-without-quorum <MODE>",
    'which guests with "Start at boot" also start when a node boots without quorum: all, tagged or off (default: ask once; with --yes, leave the setting as it is)',
    wordFlagFor(START_WITHOUT_QUORUM, START_WITHOUT_QUORUM.schema),
  ],
  create: [
    "--create",
    "create the cluster on this host, even if no peer is visible or another host would be chosen",
  ],
  without: [
    "--without <NAME...>",
    "create the cluster even though this peer is unreachable or its state is unknown",
    z
      .array(z.string().regex(/^(?:[\w.-]+|fd7a:[\da-f:]+)$/i, "expected a peer's tailnet name or address"))
      .default([]),
  ],
  wait: [
    "--wait <TIME>",
    "how long to wait for another host to create the cluster, finish its join, or authorize this host",
    duration("0s", "1d").prefault("5m"),
  ],
  joinTimeout: [
    "--join-timeout <TIME>",
    "how long a join may take before it is aborted and rolled back",
    duration("10s", "30m").prefault("120s"),
  ],
  renumber: [
    "--renumber",
    "give stopped VMs and containers a free VMID if the cluster already uses theirs, and rename their disks",
  ],
  restartGuests: [
    "--restart-guests",
    "with --renumber, shut down such guests if they run, and start them again",
  ],
  rename: [
    "--rename <NAME>",
    "rename this host before it becomes a node, while its guests keep running (default: offer it if a node has its name)",
    newHostname.optional(),
  ],
  join: [
    "--join <PEER>",
    "join the cluster of this peer, given by its hostname, tailnet name or address",
    z.string().optional(),
  ],
  ...tagFlag,
  acceptRisk: riskFlag<Risk>(UP_RISKS),
  passwordFile: [
    "--password-file <FILE>",
    "file with the root password of a cluster node, as a line HOST=PASSWORD (with --join, just PASSWORD)",
    z.string().optional(),
  ],
  ...changeFlags,
} as const satisfies Flags;

/** The controller sets these flags for each host itself. */
const NOT_PASSED: readonly string[] = [
  ...["authKeyFile", "authKey", "staging", "create", "join", "passwordFile", "site"],
  ...Object.keys(changeFlags),
];

/** Turns parsed flags back into arguments for `tailmox up` on another host. */
export function formatFlags(flags: Partial<Given<typeof upFlags>>): string[] {
  return Object.entries(flags).flatMap(([name, value]) => {
    const [word = ""] = upFlags[name as keyof typeof upFlags][0].split(" ");
    if (NOT_PASSED.includes(name) || value === undefined || value === false) return [];
    if (value === true) return [word];
    if (Array.isArray(value)) return value.map((one) => `${word}=${one}`);
    // All numeric flags are durations in milliseconds.
    return [`${word}=${typeof value === "number" ? `${value}ms` : value}`];
  });
}
