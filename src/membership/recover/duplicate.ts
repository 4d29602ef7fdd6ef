/**
 * `tailmox recover --renumber` brings back a guest whose VMID the other side of a split brain has also given away. The
 * new VMID is recorded in the conflict first, and the conflict ends last, so a second run resumes the first.
 */

import { resumeJobs } from "../../activity/pauses.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { readGatewayMacs } from "../../cluster/guests/read-needs.ts";
import { closeConflict } from "../../config-merge/conflicts.ts";
import { planMerge } from "../../config-merge/plan.ts";
import { putBack } from "../../config-merge/put-back.ts";
import { withoutGuests } from "../../config-merge/references.ts";
import { UserError } from "../../errors.ts";
import { type Argv, backupPath } from "../../host/host.ts";
import { runOrThrow } from "../../host/run.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import { unix } from "../../host/unix-text.ts";
import { editSections } from "../../pve/files/section-file.ts";
import { guestTitle, networkCardsOf, parseGuestConfig, startupOf } from "../../pve/guests/config.ts";
import {
  renumberConfig,
  renumberJobs,
  renumberUsers,
  renumberVolume,
} from "../../pve/guests/renumber-config.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import { recordVmid } from "../../pve/guests/vmids.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { CONFLICTS_STATE } from "../../state/records/conflicts.ts";
import { copyAliases } from "../../storage/aliases.ts";
import { driver } from "../../storage/disks.ts";
import MOVE_DISKS from "../import/move-disks.pl" with { type: "text" };
import { cannotRenumber, type Duplicate, placeholderFor, readDuplicate } from "./duplicate-facts.ts";
import SHUT_DOWN from "./shut-down-unlisted.pl" with { type: "text" };

export async function renumberDuplicate(cluster: Cluster, vmid: string, options: Consent, ui: Ui) {
  const guest = await readDuplicate(cluster, vmid);
  const { home, from, to, config, mustStart } = guest;
  if (mustStart && !guest.isRenamed) await assertNoRouter(guest);
  const steps = [renameDisks(cluster, guest), restoreSettings(cluster, guest), finish(cluster, guest)];
  const plan = {
    command: `recover --renumber ${from}`,
    title: `Plan: give ${guestTitle(vmid, parseGuestConfig(config))} on ${home} the VMID ${to}`,
    steps,
    losses: [
      ...(mustStart ? ["The guest is shut down, and started again with its new VMID."] : []),
      `Its existing backups keep the VMID ${from}, so pruning the other guest's backups can delete them.`,
    ],
  };
  const result = { node: home, from, to };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  await applySteps(cluster.here, steps, ui.progress);
  return { outcome: "renumbered", ...result };
}

/** Its shutdown would cost the quorum that the new configuration needs, and it has no other to start from. */
async function assertNoRouter({ node, home, from, config }: Duplicate): Promise<void> {
  const gateways = await readGatewayMacs(node);
  if (!networkCardsOf(parseGuestConfig(config)).some(({ mac }) => mac && gateways.includes(mac))) return;
  throw new UserError("E_RENUMBER", `the second guest ${from} is the router of ${home}`, {
    likely: `it has to shut down for its new VMID, and ${home} would lose its connection`,
    fix: `give ${home} another gateway for that time, then run the same command again. Do not reboot it before that`,
  });
}

function renameDisks(cluster: Cluster, guest: Duplicate): Step {
  const { conflict, node, tool, from, to, config, volumes, mustStart, isRenamed } = guest;
  return {
    name: "renumber",
    title: `${mustStart ? "shut the guest down, " : ""}rename its disks and create its configuration`,
    usually: "usually 5 s, plus the shutdown",
    check: async () => isRenamed,
    do: async () => {
      const change = { what: `give the second guest ${from} the VMID ${to}`, undo: "nothing" };
      const duplicate = { jobs: [], ...conflict.duplicate, to, mustStart };
      await cluster.state(CONFLICTS_STATE).update(
        change,
        (state) =>
          state && {
            conflicts: state.conflicts.map((one) => (one.id === conflict.id ? { ...one, duplicate } : one)),
          },
      );
      const disks = volumes.flatMap((id) => [id, renumberVolume(id, from, to)]);
      const input = ["", "", "", renumberConfig(config, from, to), placeholderFor(from)].join("\0");
      const { downS } = startupOf(parseGuestConfig(config));
      const staysUp = (_: string, likely: string) =>
        new UserError("E_RENUMBER", `the second guest ${from} on ${guest.home} did not shut down`, {
          likely,
          fix: "log in to the guest and shut it down, then run the same command again",
        });
      await node.change(change, async (writer) => {
        await runOrThrow(writer, ["perl", "-e", SHUT_DOWN, tool, `${from}`, `${downS}`], staysUp, {
          timeoutMs: (downS + 60) * 1000,
        });
        const argv: Argv = ["perl", "-e", MOVE_DISKS, tool, `${from}`, `${to}`, ...disks];
        await runOrThrow(writer, argv, (_, likely) => cannotRenumber(guest, likely), {
          input,
          timeoutMs: 300_000,
        });
        await syncDisk(writer);
      });
      return `${from} -> ${to}`;
    },
  };
}

function restoreSettings(cluster: Cluster, guest: Duplicate): Step {
  const { conflict, node, targets, from, to, references } = guest;
  return {
    name: "settings",
    title: "restore its replicas, jobs, HA entry, firewall rules and permissions",
    usually: "usually 3 s",
    do: async () => {
      await recordVmid(node, `${to}`);
      await copyAliases(await cluster.config(), `${from}`, `${to}`);
      const { storages } = await cluster.config();
      for (const volid of guest.volumes) {
        const [old, renamed] = [volid, renumberVolume(volid, from, to)].map((id) => datasetIn(storages, id));
        if (old && renamed) await driver.renumber(node, [...targets.values()], old, renamed);
      }
      const [base, lost] = [new Map<string, string>(), new Map<string, string>()];
      for (const [path, text] of references) {
        const renumbered = RENUMBER[path]?.(text, from, to);
        if (path === `firewall/${from}.fw`) lost.set(`firewall/${to}.fw`, text);
        if (renumbered === undefined) continue;
        base.set(path, withoutGuests(path, text, new Set([`${from}`])) ?? "");
        lost.set(path, renumbered);
      }
      const changes = { id: conflict.period, nodes: conflict.nodes, base, lost };
      const { conflicts } = await putBack(cluster.here, await planMerge(cluster, changes, "present node"));
      return conflicts.length === 0
        ? "restored"
        : { warning: `tailmox doctor shows a conflict in ${conflicts.join(", ")}` };
    },
  };
}

/** tailmox's own records are left out. The network service learns the guest's addresses again. */
const RENUMBER: Readonly<Record<string, typeof renumberJobs>> = {
  "user.cfg": renumberUsers,
  "jobs.cfg": renumberJobs,
  "replication.cfg": (text, from, to) =>
    text.replace(unix(new RegExp(`(?<=^local:\\s*)${from}(?=-)`, "gm")), `${to}`),
  // The deletion that a job remembers is one of the old VMID.
  "tailmox-replication.cfg": (text, from, to) =>
    editSections(text, ({ id }) => (id.startsWith(`${from}-`) ? { deletion: null } : {})).replace(
      unix(new RegExp(`(?<=^thin:\\s*)${from}(?=-)`, "gm")),
      `${to}`,
    ),
  "ha/resources.cfg": renumberResources,
  "ha/rules.cfg": renumberResources,
};

function renumberResources(text: string, from: number, to: number): string {
  return text.replace(new RegExp(`(?<=\\b(?:vm|ct): *)${from}\\b`, "g"), `${to}`);
}

function finish(cluster: Cluster, { conflict, node, tool, to, mustStart }: Duplicate): Step {
  const jobs = conflict.duplicate?.jobs ?? [];
  const enable = `enable the other guest's replication (${jobs.join(", ")})`;
  return {
    name: "finish",
    title: [
      ...(jobs.length > 0 ? [enable] : []),
      ...(mustStart ? [`start guest ${to}`] : []),
      "close the conflict",
    ].join(", "),
    usually: "usually 5 s",
    do: async (here) => {
      await resumeJobs(cluster, jobs);
      const guest = { id: `${to}`, tool };
      if (mustStart && !(await cluster.guests.isRunning(node, guest)))
        await cluster.guests.start(node, guest);
      await closeConflict(here, conflict, backupPath("conflicts"));
      return "done";
    },
  };
}
