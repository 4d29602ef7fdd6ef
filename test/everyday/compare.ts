/* Plays the stories, and describes what the owner sees after each action and what is left at the end. */

import { basename } from "node:path/posix";
import { clock } from "../../src/host/clock.ts";
import { allVolumesOf, parseGuestConfig } from "../../src/pve/guests/config.ts";
import {
  type Action,
  KINDS,
  type Kind,
  onThin,
  REFUSALS,
  STORY_NAMES,
  type Story,
  type StoryName,
  storiesOf,
} from "./stories.ts";

/** Two nodes with the storages local-zfs, local-lvm, shared and vault. Guests begin on pve1. */
export interface Subject {
  /** Waits for the command's task, and throws with Proxmox's message if it fails. */
  run(node: string, argv: readonly string[]): Promise<string>;
  guest(
    id: string,
  ): Promise<{ readonly node: string; readonly text: string; readonly isRunning: boolean } | undefined>;
  archiveOf(id: string): Promise<string>;
  write(node: string, dataset: string, text: string): Promise<void>;
  /** Returns the text that was written last. */
  read(node: string, dataset: string): Promise<string>;
}

/** One story with one guest. It may also use the next VMID. */
export interface Play {
  readonly name: StoryName;
  readonly kind: Kind;
  readonly id: string;
  /** Its disks are on local-lvm instead of local-zfs. */
  readonly isThin?: boolean;
}

const POOL = "rpool/data";
const NODES = ["pve1", "pve2"];

export const storyOf = ({ name, kind, isThin }: Omit<Play, "id">): Story =>
  isThin ? onThin(storiesOf(kind)[name]) : storiesOf(kind)[name];
export const idsOf = (play: Play) =>
  JSON.stringify(storyOf(play)).includes("NEW") ? [play.id, String(Number(play.id) + 1)] : [play.id];

export const titleOf = ({ kind, name }: Play) => `${kind}: ${name}`;

/** Every story for both kinds, with VMIDs from `firstId` on. TAILMOX_STORIES selects titles by a regular expression. */
export function playsFrom(firstId: number): Play[] {
  return STORY_NAMES.flatMap((name) => KINDS.map((kind) => ({ name, kind })))
    .map((play, index) => ({ ...play, id: String(firstId + 2 * index) }))
    .filter((play) => new RegExp(process.env.TAILMOX_STORIES ?? "").test(titleOf(play)));
}

export async function prepare(subject: Subject, play: Play): Promise<void> {
  for (const command of storyOf(play).before) await perform(subject, play, command);
}

/** Returns what the owner sees after each action, in a form that does not depend on the VMID. Throws if one fails. */
export async function act(subject: Subject, play: Play): Promise<string[][]> {
  const ids = idsOf(play);
  const seen: string[][] = [];
  for (const action of storyOf(play).actions) {
    await performOrFollowAdvice(subject, play, action);
    const lines = (await Promise.all(ids.map((id) => describe(subject, play, id)))).flat();
    const general = (line: string) =>
      line.replace(new RegExp(`\\b(?:${ids.join("|")})\\b`, "g"), (found) =>
        found === play.id ? "ID" : "NEW",
      );
    seen.push([typeof action === "string" ? action : action.command, ...lines.map(general)]);
  }
  return seen;
}

async function performOrFollowAdvice(subject: Subject, play: Play, action: Action): Promise<void> {
  if (typeof action === "string") return perform(subject, play, action);
  try {
    await perform(subject, play, action.command);
  } catch (error) {
    if (!String(error).includes(action.refusal)) throw error;
    for (const command of action.instead) await perform(subject, play, command);
  }
}

async function perform(subject: Subject, play: Play, command: string): Promise<void> {
  const [id = "", next = ""] = idsOf(play);
  const { node = "pve1", text = "" } = (await subject.guest(id)) ?? {};
  const archive = command.includes("ARCHIVE") ? await subject.archiveOf(id) : "";
  const argv = command.replaceAll("ID", id).replaceAll("NEW", next).replace("ARCHIVE", archive).split(" ");
  if (argv[0] === "write") {
    for (const dataset of datasetsIn(text, play)) await subject.write(node, dataset, argv[1] ?? "");
    return;
  }
  for (let attempt = 1; ; attempt++) {
    try {
      await subject.run(node, argv);
      return;
    } catch (cause) {
      if (attempt === 8 || !hasMetRun(String(cause)))
        throw new Error(`${argv.join(" ")}: ${cause}`, { cause });
      await clock.sleep(5_000);
    }
  }
}

/** Only the locks of replication count. A timeout at any other lock may be tailmox's fault. */
function hasMetRun(message: string): boolean {
  const isTimeout = message.includes(REFUSALS.lockDuringRun) && /pve-migrate-|pvesr\.lck/.test(message);
  return isTimeout || message.includes(REFUSALS.deleteDuringRun);
}

export function datasetsIn(text: string, play?: Play): string[] {
  const [storage, parent] = play?.isThin ? ["local-lvm", "pve"] : ["local-zfs", POOL];
  const volumes = allVolumesOf(parseGuestConfig(text)).filter(({ storageId }) => storageId === storage);
  return [...new Set(volumes.map(({ volid }) => `${parent}/${basename(volid.replace(":", "/"))}`))].sort();
}

/** A node's datasets with this VMID in their name, and their snapshots. */
export async function storedOn(subject: Subject, node: string, id: string) {
  const list = async (...args: string[]) =>
    (await subject.run(node, ["zfs", "list", "-H", "-d1", ...args]))
      .split("\n")
      .filter((line) => line.split("@")[0]?.includes(`-${id}-`))
      .sort();
  const datasets = await list("-o", "name", POOL);
  const rows = datasets.length > 0 ? await list("-t", "snapshot", "-o", "name,userrefs", ...datasets) : [];
  const snapshots = rows.map((line) => line.split("\t"));
  return {
    datasets,
    snapshots: snapshots.map(([name = "", holds]) => ({ name, isHeld: holds !== "0" })),
  };
}

/** Proxmox's own volumes on LVM-thin, among which are its snapshots. */
async function logicalVolumesOn(subject: Subject, node: string, id: string): ReturnType<typeof storedOn> {
  const all = await subject.run(node, ["lvs", "--noheadings", "--separator", "/", "-o", "vg_name,lv_name"]);
  return {
    datasets: all.match(new RegExp(`pve/(?:snap_)?(?:vm|base)-${id}-\\S+`, "g")) ?? [],
    snapshots: [],
  };
}

const PIN = /@(?:tailmox-|recv-)/;

async function describe(subject: Subject, play: Play, id: string): Promise<string[]> {
  const { node = "pve1", text = "", isRunning = false } = (await subject.guest(id)) ?? {};
  const { datasets, snapshots } = await (play.isThin ? logicalVolumesOn : storedOn)(subject, node, id);
  const settings = text
    .replace(/^(smbios1|vmgenid|meta|snaptime): .*/gm, "$1")
    .replaceAll(",replicate=0", "");
  const lines = [`${id} on ${node}, ${isRunning ? "running" : "not running"}`, ...settings.split("\n")];
  for (const dataset of datasets) lines.push(`${dataset} contains ${await subject.read(node, dataset)}`);
  return [
    ...lines,
    ...snapshots.flatMap(({ name }) => (name.includes("@__replicate_") || PIN.test(name) ? [] : name)),
  ];
}

/** Whether the guest's initial sync has ended, and whether it has a restore point. */
export async function isProtected(subject: Subject, { id }: Play): Promise<boolean> {
  const [own, replica] = [await storedOn(subject, "pve1", id), await storedOn(subject, "pve2", id)];
  const hasRun = (dataset: string) =>
    replica.snapshots.some(({ name }) => new RegExp(`^${dataset}@__replicate_${id}-0_\\d{10}__$`).test(name));
  return (
    own.datasets.every(hasRun) &&
    own.snapshots.some(({ name }) => name.includes("@__replicate_tailmox-point-")) &&
    ![...own.snapshots, ...replica.snapshots].some(({ name, isHeld }) => isHeld || name.endsWith("_0__"))
  );
}

/** Lists the locks, holds and orphans, and the disks without a current replica. */
export async function leftovers(subject: Subject, play: Play): Promise<string[]> {
  const found: string[] = [];
  for (const id of idsOf(play)) {
    const { text = "" } = (await subject.guest(id)) ?? {};
    const disks = datasetsIn(text);
    if (/^lock:/m.test(text)) found.push(`guest ${id} is locked`);
    for (const node of NODES) {
      const { datasets, snapshots } = await storedOn(subject, node, id);
      const isKept = (name: string) =>
        storyOf(play).keepsReplica && node === "pve2" && name.includes("/kept-");
      for (const { name, isHeld } of snapshots)
        if (isHeld || (PIN.test(name) && !isKept(name))) found.push(`${node} has ${name}`);
      for (const name of datasets)
        if (!disks.includes(name) && !isKept(name)) found.push(`${node} has the orphan ${name}`);
      for (const name of disks)
        if (
          !datasets.includes(name) ||
          (await subject.read(node, name)) !== (await subject.read("pve1", name))
        )
          found.push(`${node} lacks the current ${name}`);
    }
  }
  return found;
}
