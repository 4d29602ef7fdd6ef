import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { isSet } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";

/** What shows that a guest's clone has booted. Activity on the screen does not, because firmware causes it too. */
export interface BootSign {
  readonly words: string;
  /** Why a clone that does boot may not give this sign. */
  readonly otherCause: string;
  isSeen(host: Host, clone: GuestSetup): Promise<boolean>;
}

/** `agent: 1` only adds a device, and many VMs have it without an agent. The VM itself tells whether it has one. */
export async function bootSignOf(cluster: Cluster, guest: GuestSetup): Promise<BootSign> {
  const { responds, hasWritten } = cluster.guests;
  const otherCause = "it is waiting for a network";
  if (guest.tool === "pct") return { words: "it ran a command", otherCause, isSeen: responds };
  const write = { words: "it wrote to its disk", otherCause, isSeen: hasWritten };
  if (!isSet(guest, "agent")) return write;
  const state = await agentOfOriginal(cluster, guest).catch(() => "unknown");
  if (state === "silent") return { ...write, words: `${write.words} (no guest agent runs in the original)` };
  if (state === "stopped")
    return { ...write, words: `${write.words} (the original is off, so no guest agent was expected)` };
  return {
    words: "its guest agent answered",
    otherCause: "its guest agent is not running",
    isSeen: responds,
  };
}

const MOST_PINGS = 3;

/** An agent that is busy, for example with the freeze for a replication run, misses a ping. */
async function agentOfOriginal(cluster: Cluster, guest: GuestSetup) {
  const home = await cluster.node(guest.home);
  for (let ping = 1; ; ping++) {
    const state = await cluster.guests.pingAgent(home, guest);
    if (state !== "silent" || ping === MOST_PINGS) return state;
    await clock.sleep(5_000);
  }
}
