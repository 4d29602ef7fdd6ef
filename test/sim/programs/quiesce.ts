import { bytesOf } from "../../../src/host/bytes.ts";
import { Exit, type Program, type World } from "../world.ts";
import { pausedGuests } from "./guests.ts";

/** The descriptions of the running units, by their names. */
export const quiesceUnits = () => new Map<string, string | undefined>();
/** In these worlds, a guest takes a minute to freeze. */
export const slowFreezes = new WeakSet<World>();
/** It has the last request that the script has got. */
export const quiesceRequests = (): unknown[] => [];

/** The outline of quiesce.pl in its unit, which outlives its caller. quiesce.test.ts runs the real script. */
export const overrides: Record<string, Program> = {
  systemctl({ node, args: [verb, unit = ""] }) {
    const description = node.remember(quiesceUnits).get(unit);
    return verb === "show" && description ? `Description=${description}\n` : undefined;
  },
  "systemd-run"({ world, node, args, input }) {
    if (!args.includes("/run/tailmox/quiesce.pl")) return undefined;
    const id = args.at(-1) ?? "";
    const { path, sha1, command }: { path: string; sha1: string; command: string[] } = JSON.parse(input);
    node.remember(quiesceRequests)[0] = JSON.parse(input);
    const [running, paused] = [node.remember(quiesceUnits), node.remember(pausedGuests)];
    const unit = `tailmox-snapshot-${id}`;
    if (running.has(unit)) throw new Exit(`Unit ${unit}.service was already loaded`);
    const isExpected = () => Bun.SHA1.hash(bytesOf(node.read(path) ?? ""), "hex") === sha1;
    if (!isExpected()) return "\nchanged\n";
    const wasPaused = paused.has(id);
    running.set(unit, args.find((arg) => arg.startsWith("--description="))?.split("=")[1]);
    paused.add(id);
    const snapshot = () => world.exec(node, node.system, command);
    return (slowFreezes.has(world) ? world.clock.sleep(60_000).then(snapshot) : snapshot())
      .then(() => (isExpected() ? "\ndone\n" : "\nchanged\n"))
      .finally(() => {
        running.delete(unit);
        if (!wasPaused) paused.delete(id);
      });
  },
};
