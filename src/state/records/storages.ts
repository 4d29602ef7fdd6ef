/** What each node has seen of the storages' servers. It is stored because a site that is down cannot be probed. */

import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const STORAGES_FILE = "/etc/pve/tailmox-storages.json";

/** It becomes an argument of commands, so it must not look like an option. */
export const SERVER_NAME = /^[\w:][\w.:-]{0,252}$/;
const host = z.string().regex(SERVER_NAME);

const probeResultJson = z.object({
  /** The server's name or address, as it is configured. */
  id: host,
  /** "node" is the observer itself. "near" is another machine at its site, and "far" one elsewhere. */
  kind: z.enum(["node", "guest", "near", "far", "unknown"]).catch("unknown"),
  guest: z.string().regex(/^\d+$/).optional(),
  /** The storage's port was open. At another site, an unrelated machine may have the same private address. */
  isConfirmed: z.boolean().optional(),
  isOnTailnet: z.boolean().optional(),
});
export type ProbeResult = z.output<typeof probeResultJson>;

const observerJson = z.object({
  id: nodeName,
  /** The network file systems that the owner has mounted, by their mount points. */
  mounts: z.array(z.object({ id: line, host, ports: z.array(z.int()).readonly() })),
  /** The stored name for the result of the last probe of each server. */
  sightings: z.array(probeResultJson),
});
export type Observer = z.output<typeof observerJson>;

export const STORAGES_STATE: StateFile<{ observers: Observer[] }> = {
  path: STORAGES_FILE,
  schema: z.object({ observers: z.array(observerJson) }),
  records: "which node, guest or site serves each storage",
  fix: `run rm ${STORAGES_FILE}. Each node detects the servers again while it is online`,
};
