import { isSame, jobOf, readClusterFiles, readCopyFacts } from "../copies/facts.ts";
import { runJob } from "../copies/hand-over.ts";
import { type Planned, planCopies } from "../copies/plan.ts";
import { readQueue } from "../copies/queue.ts";
import { UserError } from "../errors.ts";
import { size, timeSpan } from "../format.ts";
import { sendingMs } from "../health/first-copies.ts";
import type { Host } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { poll } from "../host/run.ts";
import { readHaStatus } from "../proxmox/ha-status.ts";
import { syncDisk } from "../steps/publish-address.ts";
import type { Plan, Step } from "../steps/step.ts";
import { handTo, hasArrived, isRunning, order } from "./guest.ts";
import { isLinkedClone, type Move, type MoveRequest } from "./move-plan.ts";
import { turnJobs } from "./records.ts";

/** Nobody wants a guest to restart at some hour days later. */
const LONGEST_WAIT_MS = 15 * 60_000;
const MIGRATION_MS = 12 * 3_600_000;

/** `later` are those that only get their first copy now. */
export async function planMoves(
  moves: readonly Move[],
  request: MoveRequest,
): Promise<Plan & { readonly later: readonly Move[] }> {
  const all = moves.flatMap(({ firstCopies = [] }) => firstCopies);
  const planned = all.filter((one, place) => all.findIndex(({ copy }) => isSame(copy, one.copy)) === place);
  const copies = await planCopies({ planned, whole: [], skipped: [] }, request);
  const isLong =
    planned.reduce((sum, { copy }) => sum + sendingMs(copy.leftBytes, copy.mbit), 0) > LONGEST_WAIT_MS;
  const later = moves.filter(({ firstCopies }) => isLong && firstCopies?.length);
  const now = moves.filter((move) => !later.includes(move));
  return {
    title: `Plan: move to ${request.target}`,
    steps: [...copies.steps, ...now.map((move) => moveStep(move, request))],
    losses: [
      ...later.map(
        ({ guest }) => `${guest.title} only gets its copy now. When that is whole, run this again.`,
      ),
      ...(now.some(({ firstCopies }) => firstCopies)
        ? ["The old disks stay as copies, which replication keeps up to date."]
        : []),
      "A guest keeps its network settings, which may not fit another house.",
    ],
    later,
  };
}

function moveStep(move: Move, { limitMbit }: MoveRequest): Step {
  const { guest, source, target, way, firstCopies } = move;
  return {
    name: `guest ${guest.id}`,
    title: `${guest.title} of ${source.name}: ${move.words}`,
    usually: "usually 1 min",
    check: async () => false,
    do: async (here, doing) => {
      for (const one of firstCopies ?? []) await untilCopied(one, doing);
      doing("sending what has changed");
      if (way !== "off") await catchUp(here, move);
      assertNotStopped();
      doing(way === "restart" ? `restarting it on ${target.name}` : "migrating");
      const beganMs = performance.now();
      const limit =
        limitMbit === undefined ? [] : ["--bwlimit", String(Math.round((limitMbit * 125_000) / 1024))];
      if (guest.ha !== undefined) await moveByHa(move);
      else if (way === "live")
        await order(
          source,
          ["qm", "migrate", guest.id, target.name, "--online", "--with-local-disks", ...limit],
          MIGRATION_MS,
        );
      else await moveStopped(here, move);
      const tookMs = performance.now() - beganMs;
      if (await isRunning(target, guest))
        return `runs on ${target.name}${way === "restart" ? `, after ${timeSpan(tookMs)} away` : ""}`;
      if (way === "off") return `on ${target.name}`;
      throw failed(
        `${guest.title} is on ${target.name}, but does not run`,
        `on ${target.name}: ${guest.tool} start ${guest.id}`,
      );
    },
  };
}

async function untilCopied(
  { facts: { source }, copy }: Planned,
  doing: (words: string) => void,
): Promise<void> {
  const end = await poll(3 * LONGEST_WAIT_MS, 3_000, async () => {
    assertNotStopped();
    const queued = (await readQueue(source)).find((one) => isSame(one, copy));
    if (!queued) return "";
    doing(`first copy: ${size(queued.leftBytes)} to go`);
    return queued.trouble?.fix && queued.trouble.what;
  });
  if (end === "") return;
  throw new UserError("E_COPY_FAILED", `the first copy of guest ${copy.guest} is not whole yet`, {
    likely: end ?? "the line is slower than expected, or other copies come first",
    fix: "it goes on by itself; when tailmox copy shows it as done, run the same command again",
  });
}

/** While a long run sends, the guest writes more. */
async function catchUp(here: Host, { guest, source, target }: Move): Promise<void> {
  const job = jobOf(await readClusterFiles(here), { guest: guest.id, target: target.name });
  for (let round = 0; job && round < 3; round++) {
    const beganMs = performance.now();
    await runJob(source, job.id);
    if (performance.now() - beganMs < 60_000) return;
  }
}

/** Whatever fails, the guest is started again where it is then. It is never switched off by force. */
async function moveStopped(here: Host, move: Move): Promise<void> {
  const { guest, source, target, way } = move;
  const { id, tool } = guest;
  if (way === "restart") await order(source, [tool, "shutdown", id, "--timeout", "180"]);
  try {
    if (isLinkedClone(guest)) await moveLinkedClone(here, move);
    else await order(source, [tool, "migrate", id, target.name], MIGRATION_MS);
    await target.change({ what: "sync", undo: "nothing" }, syncDisk);
  } finally {
    const home = (await hasArrived(here, id, target.name)) ? target : source;
    if (way === "restart") await order(home, [tool, "start", id]);
  }
}

/** What `migrate` does with other guests. */
async function moveLinkedClone(here: Host, move: Move): Promise<void> {
  const { guest, source, target } = move;
  await catchUp(here, move);
  const cluster = await readClusterFiles(here);
  const { disks, onSource, lastSync } = await readCopyFacts(cluster, {
    guest: guest.id,
    target: target.name,
  });
  const hasMore = guest.disks.some(({ dataset = "" }) => (onSource.get(dataset)?.written ?? 0) > 0);
  if (disks.length > 0 || hasMore || (await isRunning(source, guest)))
    throw failed(`${guest.title} has changed since its last copy, and stays`, "run the same command again");
  await handTo(target, guest);
  await turnJobs(cluster, guest.id, target, source.name, lastSync);
}

/** HA takes an order within 10 s, and answers only by what it does. */
async function moveByHa({ guest, source, target, way }: Move): Promise<void> {
  const sid = `${guest.tool === "qm" ? "vm" : "ct"}:${guest.id}`;
  await order(source, ["ha-manager", way === "live" ? "migrate" : "relocate", sid, target.name]);
  let busyMs = performance.now();
  const hasMoved = await poll(MIGRATION_MS, 3_000, async () => {
    const { node, state = "" } = (await readHaStatus(target)).services.find((one) => one.sid === sid) ?? {};
    if (["migrate", "relocate"].includes(state)) busyMs = performance.now();
    else if (node === target.name && (way === "off" || (await isRunning(target, guest)))) return true;
    return performance.now() - busyMs > 90_000 ? false : undefined;
  });
  if (!hasMoved)
    throw failed(
      `HA has not brought ${guest.title} to ${target.name}`,
      "ha-manager status; a rule of HA may keep it",
    );
}

function failed(what: string, fix: string): UserError {
  return new UserError("E_GUEST_FAILED", what, { likely: "the guest's task history says why", fix });
}
