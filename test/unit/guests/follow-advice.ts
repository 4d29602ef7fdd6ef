/* Runs the commands of tailmox that a refusal about space prints, as its reader would. */

import { UserError } from "../../../src/errors.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { restoring } from "../restore/with-points.ts";

export async function refusalOf(work: Promise<unknown>): Promise<UserError> {
  const error = await work.then(
    () => new Error("it was not refused"),
    (thrown: unknown) => thrown,
  );
  if (error instanceof UserError) return error;
  throw error;
}

/** The command of the first way on that matches. */
export function wayOn(fix: string, pattern: RegExp): string {
  const [command] = /tailmox .*/.exec(fix.split("\n").find((line) => pattern.test(line)) ?? "") ?? [];
  if (command === undefined) throw new Error(`no way on matches ${pattern}:\n${fix}`);
  return command;
}

export async function follow(sim: Simulator, command: string): Promise<void> {
  const words = command.replace("NEWID", "900").split(" ");
  const after = (flag: string) => (words.includes(flag) ? words[words.indexOf(flag) + 1] : undefined);
  const [, verb, guest = "", point] = words;
  const acceptRisks = [after("--accept-risk") ?? []].flat();
  if (verb !== "restore") throw new Error(`this cannot run ${command}`);
  const options = {
    guest,
    acceptRisks,
    as: after("--as"),
    withSnapshots: after("--with-snapshots")?.split(","),
    action: words.includes("--delete") ? "delete" : undefined,
  } as const;
  await sim.run("pve1", restoring(point, options));
}
