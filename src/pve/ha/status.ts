import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import { ask } from "../ask.ts";

/** What `ha-manager status` says. */
export interface HaStatus {
  readonly quorate: boolean;
  /** It is undefined if the master has been silent for 30 s, or if HA has nothing to do. */
  readonly master: string | undefined;
  /** It is undefined on releases whose HA cannot be disarmed. */
  readonly fencing: "armed" | "standby" | "disarming" | "disarmed" | undefined;
  readonly nodes: readonly HaNode[];
  readonly services: readonly HaService[];
}

/** The local resource manager of one node. */
interface HaNode {
  readonly node: string;
  /** Such as "active", "idle" or "disarm mode", and "old timestamp - dead?" if it is silent. */
  readonly state: string;
  /** A watchdog reboots the node if it loses quorum. */
  readonly isGuarded: boolean;
}

export interface HaService {
  /** Such as "vm:300". */
  readonly sid: string;
  readonly node: string;
  /** Proxmox's word, such as "started", "fence" or "deleting". */
  readonly state: string;
}

/** It retries, because HA cannot answer for some seconds after a restart of pve-cluster. Throws E_HA_UNKNOWN. */
export async function readHaStatus(reader: Reader): Promise<HaStatus> {
  let lastError = "";
  const status = await poll(30_000, 1_000, async () => {
    const { stdout, stderr } = await ask(reader, ["ha-manager", "status"]);
    lastError = stderr.trim();
    return parseHaStatus(stdout);
  });
  if (status) return status;
  throw new UserError("E_HA_UNKNOWN", `could not read the HA status on ${reader.name}`, {
    likely: lastError || "ha-manager status printed nothing",
    fix: `on ${reader.name}, check systemctl status pve-cluster and ha-manager status, then run the same command again`,
  });
}

/** Returns undefined for any other text, because a missing answer never means that HA is not used. */
export function parseHaStatus(text: string): HaStatus | undefined {
  const quorum = unix(/^quorum (.*)$/m).exec(text)?.[1];
  if (quorum === undefined) return undefined;
  const fencing = unix(/^fencing (armed|standby|disarming|disarmed)\b/m).exec(text)?.[1];
  return {
    quorate: quorum === "OK",
    master: unix(/^master (\S+) \(active,/m).exec(text)?.[1],
    fencing: STATES.find((state) => state === fencing),
    nodes: [...text.matchAll(unix(/^lrm (\S+) \((.+?)(?:, (.*))?\)$/gm))].map(
      // Older releases do not mention the watchdog, but every active node has one.
      ([, node = "", state = "", rest = ""]) => ({
        node,
        state,
        isGuarded: state === "active" || rest.startsWith("watchdog active"),
      }),
    ),
    services: [...text.matchAll(unix(/^service (\S+) \((\S+), (.+)\)$/gm))].map(
      ([, sid = "", node = "", state = ""]) => ({ sid, node, state }),
    ),
  };
}

const STATES = ["armed", "standby", "disarming", "disarmed"] as const;

/**
 * The services on a node that HA would recover if the node failed. Those that are disabled, ignored or in error stay
 * where they are (pve-ha-manager, `PVE/HA/Manager.pm`).
 */
export function leftToHa({ services }: HaStatus, node: string): HaService[] {
  return services.filter((service) => service.node === node && !LEFT_ALONE.includes(service.state));
}

const LEFT_ALONE = ["disabled", "ignored", "not found", "error"];

/** Waits until HA has a master other than the `failed` node, or has no services. A failed master is replaced after 2 min. */
export async function untilHaIsLed(reader: Reader, failed?: string): Promise<HaStatus> {
  const led = await poll(LED_MS, 3_000, async () => {
    const status = await readHaStatus(reader);
    const isLed = status.master !== undefined && status.master !== failed;
    return isLed || status.services.length === 0 ? status : undefined;
  });
  if (led) return led;
  throw new UserError("E_HA_UNKNOWN", "HA has no active master", {
    likely:
      "the HA services are stopped or failing; anything removed now would stay in HA's saved state and block HA later",
    fix: "run tailmox doctor, and on each node systemctl enable --now pve-ha-crm pve-ha-lrm, then run the same command again",
  });
}

const LED_MS = 300_000;
