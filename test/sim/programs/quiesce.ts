import { bytesOf } from "../../../src/host/bytes.ts";
import { Exit, type Program } from "../world.ts";
import { pausedGuests } from "./guests.ts";

const units = () => new Set<string>();
/** It has the last request that the script has got. */
export const quiesceRequests = (): unknown[] => [];

/** The outline of quiesce.pl in its unit, which outlives its caller. quiesce.test.ts runs the real script. */
export const overrides: Record<string, Program> = {
  "systemd-run"({ world, node, args, input }) {
    if (!args.includes("/run/tailmox/quiesce.pl")) return undefined;
    const id = args.at(-1) ?? "";
    const { path, sha1, command }: { path: string; sha1: string; command: string[] } = JSON.parse(input);
    node.remember(quiesceRequests)[0] = JSON.parse(input);
    const [running, paused] = [node.remember(units), node.remember(pausedGuests)];
    if (running.has(id)) throw new Exit(`Unit tailmox-snapshot-${id}.service was already loaded`);
    const isExpected = () => Bun.SHA1.hash(bytesOf(node.read(path) ?? ""), "hex") === sha1;
    if (!isExpected()) return "\nchanged\n";
    const wasPaused = paused.has(id);
    running.add(id);
    paused.add(id);
    return world
      .exec(node, node.system, command)
      .then(() => (isExpected() ? "\ndone\n" : "\nchanged\n"))
      .finally(() => {
        running.delete(id);
        if (!wasPaused) paused.delete(id);
      });
  },
};
