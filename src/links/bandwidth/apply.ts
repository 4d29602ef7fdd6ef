import { reasonOf, UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Writer } from "../../host/host.ts";
import { assertUnmasked } from "../../host/mask.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { runTransient } from "../../host/transient.ts";
import type { StepDisplay } from "../../host/ui.ts";
import { installUnit, removeUnit, stopUnit } from "../../host/unit.ts";
import { readCorosyncState } from "../../pve/corosync/runtime.ts";
import { readShaping, SHAPER } from "../../state/records/bandwidth.ts";
import { type NodeUplink, SHAPER_SERVICE, SHAPER_WATCH } from "./shaper.ts";

// Traffic shaping is switched on in two stages, because a mistake would also cut the SSH connection that could repair it.
// 1. `start` installs the shaper on a node, sets a timer that stops it again after 90 s, and then starts it.
// 2. Once corosync has been stable for 10 s, `persist` enables the shaper at boot and cancels the timer.
// After a failure, the shaper is removed from all nodes that were being changed. If tailmox dies or loses a node, the
// timer or a reboot ends the shaping there, and the next run starts again because `isPersistent` is false.

const ROLLBACK_UNIT = "tailmox-bandwidth-guard";
const ROLLBACK_TIMER = `${ROLLBACK_UNIT}.timer`;
const ROLLBACK_S = 90;
const WATCH_MS = 10_000;
const TIMEOUT_MS = 45_000;

/** Shapes these nodes concurrently, and returns warnings about what a node could not do. Throws E_BANDWIDTH_TAKEN_BACK. */
export async function shapeNodes(
  wanted: readonly { readonly node: Pick<NodeUplink, "host">; readonly shaper: string }[],
  display: StepDisplay,
): Promise<string[]> {
  const hosts = wanted.map(({ node }) => node.host);
  const before = await Promise.all(hosts.map(readCorosyncState));
  const shaping = display.step(
    "1 of 2",
    `shaping traffic on ${counted(hosts.length, "node")}`,
    "usually 3 s",
  );
  // A failure further down would take the shaping off all nodes.
  for (const host of hosts) await assertUnmasked(host, [SHAPER_SERVICE.name, SHAPER_WATCH.name]);
  try {
    const warnings = await Promise.all(wanted.map(({ node, shaper }) => start(node.host, shaper)));
    shaping.ok("corosync has priority; other traffic shares the rest");
    const watching = display.step(
      "2 of 2",
      "checking that the cluster is stable",
      `usually ${WATCH_MS / 1000} s`,
    );
    await clock.sleep(WATCH_MS);
    const [after, uplinks] = await Promise.all([
      Promise.all(hosts.map(readCorosyncState)),
      Promise.all(hosts.map(async (host) => ({ host, shaping: await readShaping(host) }))),
    ]);
    const worse = after.flatMap(({ name, quorate, ringsFormed, linksDown }, index) => [
      ...(quorate ? [] : [`${name} has no quorum`]),
      ...(ringsFormed === before[index]?.ringsFormed ? [] : [`${name} saw a membership change`]),
      // The link to an offline node was down before.
      ...(linksDown.every((id) => before[index]?.linksDown.includes(id))
        ? []
        : [`${name} has a corosync link down`]),
    ]);
    const unset = uplinks.filter(({ shaping }, index) => shaping !== "ours" && warnings[index] === "");
    worse.push(
      ...unset.map(({ host }) => `traffic shaping is not active on ${host.name}, and no reason was reported`),
    );
    if (worse[0] !== undefined) throw new Error(worse.join("; "));
    await Promise.all(hosts.map(persist));
    watching.ok("stable; traffic shaping will persist across reboots");
    return warnings.flatMap((warning, index) =>
      warning === "" ? [] : [`${hosts[index]?.name}: ${warning}`],
    );
  } catch (error) {
    const left = await unshapeNodes(hosts);
    throw rolledBack(error, left);
  }
}

/** Returns the shaper's output, which names the features that are not available on this node. */
async function start(host: Host, shaper: string): Promise<string> {
  const change = { what: "start traffic shaping on tailscale0", undo: "tailmox bandwidth undo" };
  return host.change(change, async (writer) => {
    const files = [{ path: SHAPER, text: shaper, mode: 0o755 }, SHAPER_SERVICE, SHAPER_WATCH];
    await installUnit(writer, { files, timeoutMs: TIMEOUT_MS });
    await stopUnit(writer, ROLLBACK_TIMER);
    await runTransient(writer, ["sh", SHAPER, "stop"], {
      unit: ROLLBACK_UNIT,
      afterS: ROLLBACK_S,
      timeoutMs: TIMEOUT_MS,
      failure: commandFailed(writer),
    });
    const { stdout } = await runShaper(writer, "start");
    return stdout.trim().split("\n").join("; ");
  });
}

async function persist(host: Host): Promise<void> {
  await host.change(
    { what: "enable traffic shaping at boot", undo: "tailmox bandwidth undo" },
    async (writer) => {
      const enable = [SHAPER_SERVICE, SHAPER_WATCH];
      await installUnit(writer, { enable, start: [SHAPER_WATCH.name], timeoutMs: TIMEOUT_MS });
      await stopUnit(writer, ROLLBACK_TIMER);
    },
  );
}

/**
 * Returns true if an earlier run finished on this node, so that no rollback is pending and the shaping survives a
 * reboot.
 */
export async function isPersistent(host: Host): Promise<boolean> {
  const { stdout } = await host.run(["systemctl", "is-active", SHAPER_WATCH.name, ROLLBACK_TIMER], {
    timeoutMs: 20_000,
  });
  return stdout.trim() === "active\ninactive";
}

/** Returns the names of the nodes where the removal failed. */
export async function unshapeNodes(hosts: readonly Host[]): Promise<string[]> {
  const done = await Promise.allSettled(hosts.map(unshape));
  return hosts.filter((_, index) => done[index]?.status === "rejected").map(({ name }) => name);
}

/** Stops the shaper and deletes its files. */
export function unshape(host: Host): Promise<void> {
  return host.change(
    { what: "remove traffic shaping from tailscale0", undo: "tailmox bandwidth apply" },
    async (writer) => {
      await removeUnit(writer, {
        disable: [SHAPER_SERVICE.name, SHAPER_WATCH.name],
        cleanUp: async () => (await writer.text(SHAPER)) !== undefined && runShaper(writer, "stop"),
        files: [SHAPER_SERVICE.path, SHAPER_WATCH.path, SHAPER],
        timeoutMs: 30_000,
      });
      await stopUnit(writer, ROLLBACK_TIMER);
    },
  );
}

function rolledBack(cause: unknown, left: readonly string[]): UserError {
  const likely =
    left.length === 0
      ? "traffic shaping has been removed from the nodes that were being changed"
      : `${left.join(", ")} could not be reached; the automatic rollback removes the traffic shaping there within ${ROLLBACK_S} s`;
  return new UserError("E_BANDWIDTH_TAKEN_BACK", `traffic shaping was rolled back: ${reasonOf(cause)}`, {
    likely,
    fix: `check tailmox status, then run journalctl -u ${SHAPER_SERVICE.name} on the affected node`,
    cause,
  });
}

function runShaper(writer: Writer, action: "start" | "stop") {
  return runOrThrow(writer, ["sh", SHAPER, action], commandFailed(writer), { timeoutMs: TIMEOUT_MS });
}
