/**
 * Hands the owner's dismissal to this node's monitor, which keeps it with the alert and passes it on to the others. That
 * needs no quorum, which a node lacks in just the outage that it keeps reminding of. The request is a file among the
 * reader's results, because the monitor accepts no input from the network.
 */

import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { z } from "zod";
import { UserError } from "../errors.ts";
import type { Host } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { undefinedIfMissing } from "../host/local.ts";
import { waitFor } from "../host/run.ts";
import type { Step } from "../host/step.ts";
import { type Dismissal, dismissalJson, type OpenAlert } from "./follow-ups.ts";
import { readDashboard } from "./install.ts";
import { askView } from "./peers.ts";
import { DISMISSALS, FACTS_DIR } from "./reader.ts";

/** For the monitor. A request that cannot be parsed is never confirmed, so its command reports that. */
export async function readDismissals(folder: string): Promise<Dismissal[]> {
  const text = await readFile(join(folder, DISMISSALS), "utf8").catch(undefinedIfMissing);
  return z.array(dismissalJson).safeParse(parseJson(text ?? "[]")).data ?? [];
}

/** The monitor reads the request at once, unless it is in a round or has to poll. */
const CONFIRMED_MS = 90_000;

interface DismissalPlan {
  /** The open alerts that these names select. */
  readonly alerts: readonly OpenAlert[];
  /** It is empty if they are dismissed already. */
  readonly steps: readonly Step[];
}

/** Throws E_MONITOR if this node has no monitor that can do it, and E_USAGE for a name that selects no open alert. */
export async function planDismissal(here: Host, names: readonly string[]): Promise<DismissalPlan> {
  const { address } = await readDashboard(here);
  const read = async () => (await askView(address, 5_000))?.alerts;
  const open = await read();
  if (!open) {
    throw new UserError("E_MONITOR", "the monitor on this node does not list its alerts", {
      likely: "it is off, still starting, or has yet to be restarted after an update",
      fix: "run this on a node with a running monitor. To see which have one: tailmox monitor",
    });
  }
  const alerts = [...new Set(names.flatMap((name) => select(open, name)))];
  const wanted = alerts.filter(({ isDismissed }) => !isDismissed);
  const isDone = (now: readonly OpenAlert[] | undefined) =>
    now?.every(({ key, isDismissed }) => isDismissed || !wanted.some((one) => one.key === key)) ?? false;
  const step: Step = {
    name: "dismiss",
    title: `end the reminders of: ${wanted.map(({ what }) => what).join("; ")}`,
    usually: "usually 2 s",
    async do(host) {
      const path = join(FACTS_DIR, DISMISSALS);
      const text = JSON.stringify(wanted.map(({ key, version }) => ({ key, version })));
      const change = { what: `dismiss ${wanted.map(({ name }) => name).join(", ")}`, undo: "nothing" };
      await host.change(change, (writer) => writer.write(path, text, 0o644));
      if (await waitFor(CONFIRMED_MS, 1_000, async () => isDone(await read()))) return "dismissed";
      throw new UserError("E_MONITOR", "the monitor has not confirmed the dismissal", {
        likely: "it has just sent news about that problem, or it has stopped",
        fix: "look at the alerts with tailmox monitor, then run this again",
      });
    },
  };
  return { alerts, steps: wanted.length > 0 ? [step] : [] };
}

/** A finding's ID alone selects all of its alerts. */
function select(open: readonly OpenAlert[], name: string): OpenAlert[] {
  const found = open.filter((one) => one.name === name || one.name.split(":")[0] === name);
  if (found.length > 0) return found;
  const known = [...new Set(open.map((one) => one.name))];
  throw new UserError("E_USAGE", `no open alert is called "${name}"`, {
    likely: "the problem has ended, has caused no alert yet, or follows from an outage",
    fix: known.length > 0 ? `name one of these: ${known.join(", ")}` : "do nothing, because no alert is open",
  });
}
