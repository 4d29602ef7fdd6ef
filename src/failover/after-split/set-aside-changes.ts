/** The owner's two answers to changes that have been set aside (src/quorum/splits/set-aside.ts). */

import type { Cluster } from "../../cluster/cluster.ts";
import { hasConflict } from "../../config-merge/conflicts.ts";
import type { Dispute } from "../../config-merge/disputes.ts";
import { planMerge, previewMerges } from "../../config-merge/plan.ts";
import { diffLines } from "../../diff.ts";
import { UserError } from "../../errors.ts";
import { counted, formatGuests } from "../../format.ts";
import { startComparison } from "../../holds/install.ts";
import { backupPath } from "../../host/host.ts";
import { plain } from "../../host/log.ts";
import { readState } from "../../host/state-file.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { lacksQuorum } from "../../pve/membership.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { hasCurrentFiles, untilMembershipChanges } from "../../quorum/splits/current-files.ts";
import { onlineNodes } from "../../quorum/splits/online.ts";
import { inOrder, type Period } from "../../quorum/splits/periods.ts";
import { closePeriod } from "../../quorum/splits/receipts.ts";
import { closeSetAside, readSetAside } from "../../quorum/splits/set-aside.ts";
import { PUT_BACK_STATE } from "../../state/records/put-back.ts";
import { SET_ASIDE_STATE, type SetAside } from "../../state/records/set-aside.ts";
import { applyMergePlan } from "./settle.ts";

/** `tailmox recover --put-back`. `first` are the steps that precede the first change. A second run resumes the first. */
export async function putBackSetAside(
  cluster: Cluster,
  options: Consent,
  ui: Ui,
  first: (backupDir: string) => Step[] = () => [],
) {
  const holders = await findHolders(cluster);
  const closed = (await cluster.state(PUT_BACK_STATE).read())?.receipts.map(({ id }) => id) ?? [];
  const periods = inOrder(await Promise.all(holders.map(({ node }) => readSetAside(node)))).filter(
    ({ id }) => !closed.includes(id),
  );
  const { lines, losses, ...found } = await preview(cluster, periods);
  ui.progress.note(...lines.slice(1));
  const copies = backupPath("recover");
  const merge: Step = {
    name: "merge",
    title: `apply the changes above to ${counted(found.putBack.length, "file")} in /etc/pve`,
    usually: "usually 5 s",
    do: async () => {
      if (
        !(await hasCurrentFiles(cluster)) ||
        !Bun.deepEquals((await preview(cluster, periods)).losses, losses)
      )
        throw outdated();
      const steady = untilMembershipChanges(cluster);
      for (const period of periods) {
        await applyMergePlan(steady, await planMerge(steady, period, "last decision"));
        await closePeriod(steady.here, period);
      }
      return "merged";
    },
  };
  const steps = [...first(copies), merge, closeStep(cluster, holders, copies)];
  const title = `Plan: put back the changes that were made on ${namesOf(holders)}`;
  if (!(await agreed({ command: "recover --put-back", title, steps, losses }, options, ui)))
    return { outcome: "dry run", ...found, copies };
  await applySteps(cluster.here, steps, ui.progress);
  return { outcome: "put back", ...found, copies };
}

/** `tailmox recover --dismiss changes`. It does not read the copies, so it also works if they are damaged. */
export async function dismissSetAside(cluster: Cluster, options: Consent, ui: Ui) {
  const holders = await findHolders(cluster);
  const { homes } = await cluster.config();
  const guests: string[] = [];
  // A second guest with one VMID has a conflict of its own, which stays.
  for (const id of new Set(holders.flatMap((one) => one.guests)))
    if (!(await hasConflict(cluster.here, id))) guests.push(id);
  const losses = [...Map.groupBy(guests, (id) => homes.get(id))].map(([home, ids]) =>
    home === undefined
      ? `!! This gives up the configuration of ${formatGuests(ids)}. No disk is deleted now.`
      : `${home} keeps ${formatGuests(ids)}. If a second instance runs elsewhere, tailmox doctor says what becomes of it.`,
  );
  const copies = backupPath("conflicts");
  const steps = [closeStep(cluster, holders, copies)];
  const title = `Plan: leave /etc/pve as it is, without the changes that were made on ${namesOf(holders)}`;
  const result = { dismissed: ["changes"], copies };
  if (!(await agreed({ command: "recover --dismiss changes", title, steps, losses }, options, ui)))
    return { outcome: "dry run", ...result };
  await applySteps(cluster.here, steps, ui.progress);
  return { outcome: "dismissed", ...result };
}

type Holder = SetAside & { readonly node: PveNode };

const namesOf = (holders: readonly Holder[]) => holders.map(({ node }) => node.name).join(" and ");

async function findHolders(cluster: Cluster): Promise<Holder[]> {
  if (await lacksQuorum(cluster.here)) {
    throw new UserError("E_RECOVER", `${cluster.here.name} has no quorum, so its /etc/pve may be outdated`, {
      likely: "other nodes are off or unreachable",
      fix: "run the same command again when they are back. The changes are kept until then",
    });
  }
  const found = (await onlineNodes(cluster)).map(async (node) => {
    const index = await readState(node, SET_ASIDE_STATE);
    return index ? [{ ...index, node }] : [];
  });
  const holders = (await Promise.all(found)).flat();
  if (holders.length > 0) return holders;
  throw new UserError("E_NOTHING_TO_RECOVER", "none of the reachable nodes has changes that were set aside", {
    likely: "they have been put back or dismissed, or their node is offline",
    fix: "tailmox doctor shows what is left to do",
  });
}

function closeStep({ here }: Cluster, holders: readonly Holder[], backupDir: string): Step {
  return {
    name: "copies",
    title: `move the copies on ${namesOf(holders)} to ${backupDir}`,
    usually: "usually 2 s",
    do: async () => {
      await Promise.all(holders.map(({ node, periods }) => closeSetAside(node, periods, backupDir)));
      // The comparison takes up the guests that have waited, and starts the failover service. It may be masked.
      for (const node of new Set([here, ...holders.map((one) => one.node)])) await startComparison(node);
      return "moved";
    },
  };
}

function outdated(): UserError {
  return new UserError("E_CLUSTER_CHANGED", "the cluster has changed since the plan was made", {
    likely: "a node has connected or disconnected, or one of these guests or files has changed",
    fix: "run the same command again",
  });
}

async function preview(cluster: Cluster, periods: readonly Period[]) {
  const { texts, disputes, conflicts: aside } = await previewMerges(cluster, periods, "last decision");
  const changes = disputes.map(({ base, lost }): Change => [lost.path, base.text, lost.text]);
  for (const [path, text] of texts)
    changes.push([path, await readPveFile(cluster.here, `/etc/pve/${path}`), text]);
  const shown = changes.filter(([, before, after]) => before !== after);
  const moved = disputes.filter(isMove).map(({ lost }) => lost.path);
  return {
    putBack: [...new Set([...shown.map(([path]) => path), ...moved])],
    aside,
    lines: shown.flatMap(formatChange).map(plain),
    losses: [
      ...new Set(disputes.flatMap(formatDispute)),
      ...aside.map(({ path, why }) => `Conflict in ${path}: ${why}. Both versions are saved.`),
    ].map(plain),
  };
}

type Change = readonly [path: string, before: string | undefined, after: string | undefined];

function formatChange([path, before, after]: Change): string[] {
  const heading = `/etc/pve/${path} is ${before === undefined ? "created" : after === undefined ? "deleted" : "changed"}`;
  if (path.startsWith("tailmox-") && !path.startsWith("tailmox-settings"))
    return ["", `${heading} (tailmox's own records)`];
  // The output is logged, and a file that Proxmox does not know may contain anything.
  if (path.startsWith("priv/") || !/(?:\.(?:cfg|conf|fw)|\/config|settings\.json)$/.test(path))
    return ["", `${heading} (not shown, because it may contain secrets)`];
  const lines = diffLines(before ?? "", after ?? "").map((line) =>
    line.replace(/((?:password|secret|key)\w*["':= ]|\b(?:token |env:)).*/i, "$1 (hidden)"),
  );
  return ["", `${heading}:`, ...lines.map((line) => `  ${line.replaceAll("\t", "    ")}`)];
}

function isMove({ lost, current, lostWins }: Dispute): boolean {
  return lostWins && current?.home !== lost.home;
}

function formatDispute({ base, lost, current, lostWins }: Dispute): string[] {
  if (current?.home === lost.home || (!lostWins && base.home === lost.home)) return [];
  if (!current) return [`${lost.title} ${lostWins ? `is listed on ${lost.home} again` : "stays deleted"}.`];
  return [
    lostWins
      ? `!! ${lost.title} moves from ${current.home} to ${lost.home}, and continues with the data there. An instance on ${current.home} is stopped once the guest runs on ${lost.home}, and its data is saved.`
      : `${lost.title} stays on ${current.home}, although these changes had moved it to ${lost.home}. Its data on ${lost.home} is kept.`,
  ];
}
