import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Argv, Reader, Writer } from "../../host/host.ts";
import { runOrThrow } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { unix } from "../../host/unix-text.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { configPath, type GuestId, readConfigFiles } from "../../pve/guests/guest.ts";
import {
  renumberConfig,
  renumberJobs,
  renumberOldJobs,
  renumberUsers,
  renumberVolume,
  volumesOf,
} from "../../pve/guests/renumber-config.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { type LocalGuest, readGuestFacts } from "./guest-facts.ts";
import MOVE_DISKS from "./move-disks.pl" with { type: "text" };
import { affectedBy, diskObstacles } from "./renumber-obstacles.ts";
import { idsOf } from "./sections.ts";

/** A new VMID for a guest of this host. */
export interface Renumbering {
  readonly tool: GuestId["tool"];
  readonly from: number;
  /** It must be free on this host and in the cluster. */
  readonly to: number;
}

interface GuestNumber {
  readonly tool: Renumbering["tool"];
  readonly id: number;
}

const NOUNS = { qm: "VM", pct: "container" } as const;

/**
 * Gives stopped guests of a standalone host new VMIDs and renames their disks, because a disk with its old name would
 * be deleted with the next guest of that VMID (docs/dev/facts/proxmox.md#another-number).
 */
export function renumberGuests(node: string, renumberings: readonly Renumbering[]): Step {
  const list = renumberings
    .map(({ tool, from, to }) => `${formatGuest({ tool, id: from })} -> ${to}`)
    .join(", ");
  return {
    name: "renumber",
    code: "renumber-guests",
    title: `assign new VMIDs and rename the disks: ${list}`,
    why: "VMIDs must be unique in a cluster; existing backups keep the old VMID",
    usually: "usually 5 s per guest",
    check: async (host) => {
      const left = await Promise.all(
        renumberings.map(({ tool, from }) => host.text(configFile(node, from, tool))),
      );
      return left.every((config) => config === undefined);
    },
    do: async (host, onProgress) => {
      for (const { tool, from, to } of renumberings) {
        const config = await host.text(configFile(node, from, tool));
        if (config === undefined) continue;
        const guest = { tool, id: from };
        const why = numberToBe(config) === undefined && (await whyNotRenumbered(host, node, guest));
        if (why) throw failed(guest, to, why);
        onProgress(`${formatGuest(guest)} -> ${to}`);
        const what = `give ${formatGuest(guest)} the number ${to}`;
        const change = { what, undo: `the same from ${to} to ${from}` };
        await host.change(change, (writer) => renumber(writer, node, { tool, from, to }));
      }
      return list;
    },
  };
}

/** Finds the guests that an interrupted run was renumbering. They stay locked until that is finished. */
export async function unfinishedRenumbering(reader: Reader, node: string): Promise<Renumbering[]> {
  return (await readConfigFiles(reader, node)).flatMap(({ id, tool, text }): Renumbering[] => {
    const to = numberToBe(text);
    return to === undefined ? [] : [{ tool, from: Number(id), to }];
  });
}

export function finishRenumbering(node: string, renumberings: readonly Renumbering[]): Step {
  return {
    ...renumberGuests(node, renumberings),
    why: "an earlier run of tailmox up was interrupted, and these guests cannot start until this step is finished",
  };
}

/** Returns why a guest cannot be renumbered now, as the end of a sentence, or undefined if it can. */
export async function whyNotRenumbered(
  reader: Reader,
  node: string,
  { tool, id }: GuestNumber,
): Promise<string | undefined> {
  const facts = await readGuestFacts(reader, node);
  const guest = facts.guests.find((one) => one.id === `${id}` && one.tool === tool);
  if (!guest) return "it does not exist on this host";
  const affected = affectedBy(facts, guest);
  const subject = (one: LocalGuest) =>
    one === guest ? "it" : `guest ${one.id}, which uses one of its disks,`;
  for (const one of affected) {
    const lock = one.settings.get("lock");
    if (lock !== undefined) return `${subject(one)} is locked (${lock})`;
    if (one.isActive) return `${subject(one)} is not stopped`;
  }
  const sections = async (name: string) => parseSections((await reader.text(`/etc/pve/${name}`)) ?? "");
  if (idsOf(await sections("ha/resources.cfg")).includes(`${id}`)) return "it is managed by HA";
  if (idsOf(await sections("replication.cfg")).some((job) => job.startsWith(`${id}-`)))
    return "it has a replication job";
  return diskObstacles(facts, guest)[0]?.why;
}

/**
 * Every step can be repeated. The old configuration is removed last. Until then it reserves the old VMID, is locked and
 * names the new VMID, so that the next run can finish an interrupted one.
 */
async function renumber(writer: Writer, node: string, renumbering: Renumbering): Promise<void> {
  const { tool, from, to } = renumbering;
  const config = (await writer.text(configFile(node, from, tool))) ?? "";
  const there = await writer.text(configFile(node, to, tool));
  const isMoved = numberToBe(config) === to && there !== undefined && there !== reserved(renumbering);
  if (!isMoved) await moveDisks(writer, config, renumbering);
  // Linked clones, and guests that share one of the disks, name them too.
  const users = (await readConfigFiles(writer, node)).filter(
    ({ id, text }) => id !== `${from}` && renumberConfig(text, from, to) !== text,
  );
  for (const [path, edit] of [
    ...users.map((user) => [configPath(user, node), renumberConfig] as const),
    ["/etc/pve/jobs.cfg", renumberJobs],
    ["/etc/pve/vzdump.cron", renumberOldJobs],
    ["/etc/pve/user.cfg", renumberUsers],
  ] as const)
    await updatePveFile(writer, path, (text) => text && edit(text, from, to));
  await updatePveFile(writer, configFile(node, from, tool), () => undefined);
  await syncDisk(writer);
}

async function moveDisks(writer: Writer, config: string, renumbering: Renumbering): Promise<void> {
  const { tool, from, to } = renumbering;
  const free = withoutMark(config);
  const own = volumesOf(free).filter(({ owner }) => owner === from);
  const disks = own.flatMap(({ id }) => [id, renumberVolume(id, from, to)]);
  const argv: Argv = ["perl", "-e", MOVE_DISKS, tool, `${from}`, `${to}`, ...disks];
  const texts = [
    config,
    mark(renumbering) + free,
    free,
    renumberConfig(free, from, to),
    reserved(renumbering),
  ];
  const failure = (_: string, likely: string) => failed({ tool, id: from }, to, likely);
  await runOrThrow(writer, argv, failure, { input: texts.join("\0"), timeoutMs: 300_000 });
}

/** These lines precede a configuration while its disks are renamed. Proxmox neither starts nor changes a locked guest. */
function mark({ tool, to }: Renumbering): string {
  return `#tailmox is giving this ${NOUNS[tool]} the number ${to}, and "tailmox up" finishes it\nlock: migrate\n`;
}

const MARK = unix(/^#tailmox is giving this (?:VM|container) the number (\d+).*\n/m);

/** The new VMID of a guest that is being renumbered, otherwise undefined. */
function numberToBe(config: string): number | undefined {
  const number = MARK.exec(config)?.[1];
  return number === undefined ? undefined : Number(number);
}

function withoutMark(config: string): string {
  return MARK.test(config) ? config.replace(MARK, "").replace(unix(/^lock: migrate\n/m), "") : config;
}

/**
 * This configuration reserves the new VMID, because a guest that was created with it meanwhile would own the renamed
 * disks.
 */
function reserved({ tool, from }: Renumbering): string {
  return `#tailmox is giving this number to ${NOUNS[tool]} ${from}, and "tailmox up" finishes it\nlock: create\n`;
}

function failed(guest: GuestNumber, to: number, likely: string): UserError {
  return new UserError("E_RENUMBER", `${formatGuest(guest)} could not be renumbered to ${to}`, {
    likely,
    fix: `fix the cause, then run ${advised("up")} again to resume`,
  });
}

function formatGuest({ tool, id }: GuestNumber): string {
  return `${NOUNS[tool]} ${id}`;
}

function configFile(node: string, id: number, tool: GuestId["tool"]): string {
  return configPath({ id: `${id}`, tool }, node);
}
