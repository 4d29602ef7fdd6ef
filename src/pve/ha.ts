import type { Host, Reader } from "../host/host.ts";
import { type Failure, runOrThrow } from "../host/run.ts";
import { type GuestId, haServiceId } from "./guests/guest.ts";
import { order } from "./guests/guests.ts";
import { armHaAgain, withHaDisarmed } from "./ha/disarm.ts";
import { HA_MEMORY, type HaMemory, isFencing, parseHaMemory } from "./ha/memory.ts";
import { setHaStates, usesHa } from "./ha/resources.ts";
import { type HaService, type HaStatus, readHaStatus } from "./ha/status.ts";
import type { Nodes } from "./nodes.ts";

type OnProgress = (message: string) => void;

/** Proxmox's high availability. HA acts on a request some seconds later, and never answers it. */
export interface Ha {
  /** Whether HA has any resource. */
  isUsed(): Promise<boolean>;
  /** What `ha-manager status` says on this node, or on the given one. Throws E_HA_UNKNOWN. */
  status(node?: Reader): Promise<HaStatus>;
  /** The guest's line in that status, if it has one. */
  service(guest: GuestId): Promise<HaService | undefined>;
  /** The master's saved state, or undefined if that is damaged. Unlike `status`, it starts no program. */
  memory(): Promise<HaMemory | undefined>;
  /** Whether the master is fencing a node, or has yet to find another node for one of its guests. */
  isFencing(node: string): Promise<boolean>;
  /** Requests a state with `ha-manager set`. Throws E_GUEST_FAILED. */
  setState(guest: GuestId, state: "started" | "disabled"): Promise<void>;
  /** Requests the start of a guest that was shut down through HA, on the given node. Throws what `failure` makes. */
  requestStart(node: Host, guest: GuestId, failure: Failure): Promise<void>;
  /** Requests the states of several guests in one write, as one change; see `setHaStates`. Throws E_PVE_WRITE. */
  setStates(
    change: { readonly what: string; readonly undo: string },
    states: ReadonlyMap<string, string>,
    onlyIf?: string,
  ): Promise<void>;
  /** Requests a live migration, or a relocation, which restarts the guest. Throws E_GUEST_FAILED. */
  move(guest: GuestId, target: string, way: "migrate" | "relocate"): Promise<void>;
  /**
   * Stops or starts a node's local resource manager. While it is stopped, the master freezes the node's services under
   * every `shutdown_policy` (docs/dev/facts/proxmox.md#reboots). Throws what `failure` makes.
   */
  switchLrm(node: Host, verb: "stop" | "start", failure: Failure): Promise<void>;
  /** See `withHaDisarmed`. */
  withDisarmed<T>(onProgress: OnProgress, work: () => Promise<T>): Promise<T>;
  /** See `armHaAgain`. */
  armAgain(onProgress: OnProgress): Promise<void>;
}

const LRM = "pve-ha-lrm.service";
/** The local resource manager stops only when the master has frozen its services. */
const REQUEST_MS = 300_000;

export function openHa({ here }: Nodes): Ha {
  const memoryText = async () => (await here.text(HA_MEMORY)) ?? "";
  return {
    isUsed: () => usesHa(here),
    status: (node = here) => readHaStatus(node),
    service: async (guest) =>
      (await readHaStatus(here)).services.find(({ sid }) => sid === haServiceId(guest)),
    memory: async () => parseHaMemory(await memoryText()),
    isFencing: async (node) => isFencing(await memoryText(), node),
    setState: (guest, state) => order(here, ["ha-manager", "set", haServiceId(guest), "--state", state]),
    async requestStart(node, guest, failure) {
      const sid = haServiceId(guest);
      const change = { what: `ask HA to start ${sid}`, undo: `ha-manager set ${sid} --state stopped` };
      await node.change(change, (writer) =>
        runOrThrow(writer, ["ha-manager", "set", sid, "--state", "started"], failure, {
          timeoutMs: REQUEST_MS,
        }),
      );
    },
    setStates: (change, states, onlyIf) =>
      here.change(change, (writer) => setHaStates(writer, states, onlyIf)),
    move: (guest, target, way) => order(here, ["ha-manager", way, haServiceId(guest), target]),
    async switchLrm(node, verb, failure) {
      const undo = `systemctl ${verb === "stop" ? "start" : "stop"} ${LRM}`;
      await node.change({ what: `systemctl ${verb} ${LRM}`, undo }, (writer) =>
        runOrThrow(writer, ["systemctl", verb, LRM], failure, { timeoutMs: REQUEST_MS }),
      );
    },
    withDisarmed: (onProgress, work) => withHaDisarmed(here, onProgress, work),
    armAgain: (onProgress) => armHaAgain(here, onProgress),
  };
}
