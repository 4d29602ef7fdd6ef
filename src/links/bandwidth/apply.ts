import { reasonOf, UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host, Writer } from "../../host/host.ts";
import type { StepDisplay } from "../../host/ui.ts";
import { type NodeUplink, readNodeUplink } from "../../pve/state/bandwidth.ts";
import { readCorosyncState } from "../tune/nodes.ts";
import { SHAPER, SHAPER_FILES, SHAPER_PATH_UNIT, SHAPER_UNIT } from "./shaper.ts";

/** Takes the settings of a host back unless this run comes to its end: its ssh goes through the very same tunnel. */
const GUARD = "tailmox-bandwidth-guard";
const GUARD_S = 90;
/** So long nothing may happen to the ring. */
const WATCH_MS = 10_000;

/**
 * Shapes the lines of these members, all at the same time, and keeps that when the ring has stood for 10 s. Gives what
 * each host could not do, in words. Throws E_BANDWIDTH_TAKEN_BACK.
 */
export async function shapeMembers(
  wanted: readonly { readonly member: NodeUplink; readonly shaper: string }[],
  display: StepDisplay,
): Promise<string[]> {
  const hosts = wanted.map(({ member }) => member.host);
  const before = await Promise.all(hosts.map(readCorosyncState));
  const shaping = display.step(
    "1 of 2",
    `shaping traffic on ${hosts.length} ${hosts.length === 1 ? "node" : "nodes"}`,
    "usually 3 s",
  );
  try {
    const words = await Promise.all(wanted.map(({ member, shaper }) => start(member.host, shaper)));
    shaping.ok("corosync has priority; other traffic shares the rest");
    const watching = display.step(
      "2 of 2",
      "checking that the cluster is stable",
      `usually ${WATCH_MS / 1000} s`,
    );
    await clock.sleep(WATCH_MS);
    const [after, lines] = await Promise.all([
      Promise.all(hosts.map(readCorosyncState)),
      Promise.all(wanted.map(({ member: { host, address } }) => readNodeUplink(host, address))),
    ]);
    const worse = after.flatMap(({ name, quorate, ringsFormed, linksDown }, place) => [
      ...(quorate ? [] : [`${name} has no quorum`]),
      ...(ringsFormed === before[place]?.ringsFormed ? [] : [`${name} saw a membership change`]),
      ...(linksDown.length === 0 ? [] : [`${name} has a corosync link down`]),
    ]);
    const unset = lines.filter(({ shaping }, place) => shaping !== "ours" && words[place] === "");
    worse.push(
      ...unset.map(({ host }) => `traffic shaping is not active on ${host.name}, and no reason was reported`),
    );
    if (worse[0] !== undefined) throw new Error(worse.join("; "));
    await Promise.all(hosts.map(keep));
    watching.ok("stable; traffic shaping will persist across reboots");
    return words.flatMap((said, place) => (said === "" ? [] : [`${hosts[place]?.name}: ${said}`]));
  } catch (error) {
    const left = await unshapeMembers(hosts);
    throw takenBack(error, left);
  }
}

/** Gives what it said: why something of it could not be had there. */
async function start(host: Host, shaper: string): Promise<string> {
  const change = { what: "start traffic shaping on tailscale0", undo: "tailmox bandwidth undo" };
  return host.change(change, async (writer) => {
    await Promise.all([
      writer.write(SHAPER, shaper, 0o755),
      ...SHAPER_FILES.map(({ path, text }) => writer.write(path, text, 0o644)),
    ]);
    await orFail(writer, ["systemctl", "daemon-reload"]);
    await stopGuard(writer);
    const guard = [`--unit=${GUARD}`, `--on-active=${GUARD_S}`, "--timer-property=AccuracySec=1s"] as const;
    await orFail(writer, ["systemd-run", "--quiet", "--collect", ...guard, "sh", SHAPER, "stop"]);
    const { stdout } = await orFail(writer, ["sh", SHAPER, "start"]);
    return stdout.trim().split("\n").join("; ");
  });
}

async function keep(host: Host): Promise<void> {
  await host.change(
    { what: "enable traffic shaping at boot", undo: "tailmox bandwidth undo" },
    async (writer) => {
      await orFail(writer, ["systemctl", "enable", "--quiet", SHAPER_UNIT]);
      await orFail(writer, ["systemctl", "enable", "--quiet", "--now", SHAPER_PATH_UNIT]);
      await stopGuard(writer);
    },
  );
}

/** Whether an earlier run came to its end there: then no guard takes it back, and it is there after a boot. */
export async function isKept(host: Host): Promise<boolean> {
  const { stdout } = await host.run(["systemctl", "is-active", SHAPER_PATH_UNIT, `${GUARD}.timer`], {
    timeoutMs: 20_000,
  });
  return stdout.trim() === "active\ninactive";
}

async function stopGuard(writer: Writer): Promise<void> {
  await writer.run(["systemctl", "stop", `${GUARD}.timer`], { timeoutMs: 20_000 });
}

/** Gives the names of hosts where it failed. */
export async function unshapeMembers(hosts: readonly Host[]): Promise<string[]> {
  const done = await Promise.allSettled(hosts.map(unshape));
  return hosts.filter((_, place) => done[place]?.status === "rejected").map(({ name }) => name);
}

/** All as before, and no file left. */
export function unshape(host: Host): Promise<void> {
  return host.change(
    { what: "remove traffic shaping from tailscale0", undo: "tailmox bandwidth apply" },
    async (writer) => {
      const units = [SHAPER_UNIT, SHAPER_PATH_UNIT] as const;
      await writer.run(["systemctl", "disable", "--quiet", "--now", ...units], { timeoutMs: 30_000 });
      if ((await writer.text(SHAPER)) !== undefined) await orFail(writer, ["sh", SHAPER, "stop"]);
      for (const { path } of SHAPER_FILES) await writer.remove(path);
      await writer.remove(SHAPER);
      await orFail(writer, ["systemctl", "daemon-reload"]);
      await stopGuard(writer);
    },
  );
}

function takenBack(cause: unknown, left: readonly string[]): UserError {
  const likely =
    left.length === 0
      ? "traffic shaping has been removed from the nodes that were being changed"
      : `${left.join(", ")} could not be reached; the automatic rollback removes the traffic shaping there within ${GUARD_S} s`;
  return new UserError("E_BANDWIDTH_TAKEN_BACK", `traffic shaping was rolled back: ${reasonOf(cause)}`, {
    likely,
    fix: `check tailmox status, then run journalctl -u ${SHAPER_UNIT} on the affected node`,
    cause,
  });
}

async function orFail(writer: Writer, argv: Argv) {
  const result = await writer.run(argv, { timeoutMs: 45_000 });
  if (result.exitCode === 0) return result;
  throw new UserError("E_COMMAND_FAILED", `${argv.join(" ")} failed on ${writer.name}`, {
    likely: lastLines(result.stderr, 3) || "the command printed no error message",
    fix: `run the command manually on ${writer.name}`,
  });
}
