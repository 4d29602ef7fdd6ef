import { UserError } from "../../errors.ts";
import type { Argv, Reader, Writer } from "../../host/host.ts";
import { runOrThrow } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { isOn, parseSections, type Section } from "../../pve/files/section-file.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { isSet, parseGuestConfig, snapshotNames } from "../../pve/guests/config.ts";
import { configPath } from "../../pve/guests/guest.ts";
import { storageOf } from "../../pve/guests/storage.ts";
import { readPower } from "../../pve/guests/vms.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import MOVE_DISKS from "./move-disks.pl" with { type: "text" };
import { renumberConfig, renumberJobs, renumberUsers, renumberVolume, volumesOf } from "./renumber-config.ts";
import { idsOf } from "./sections.ts";

/** A new VMID for a guest of this host. */
export interface Renumbering {
  readonly kind: "qemu" | "lxc";
  readonly from: number;
  /** It must be free on this host and in the cluster. */
  readonly to: number;
}

/**
 * Gives stopped guests of a standalone host new VMIDs and renames their disks, because a disk with its old name would
 * be deleted with the next guest of that VMID (docs/facts/proxmox.md#another-number).
 */
export function renumberGuests(node: string, renumberings: readonly Renumbering[]): Step {
  const list = renumberings
    .map(({ kind, from, to }) => `${formatGuest({ kind, id: from })} -> ${to}`)
    .join(", ");
  return {
    name: "renumber",
    title: `assign new VMIDs and rename the disks: ${list}`,
    why: "VMIDs must be unique in a cluster; existing backups keep the old VMID",
    usually: "usually 5 s per guest",
    check: async (host) => {
      const left = await Promise.all(
        renumberings.map(({ kind, from }) => host.text(configFile(node, from, kind))),
      );
      return left.every((config) => config === undefined);
    },
    do: async (host, onProgress) => {
      for (const { kind, from, to } of renumberings) {
        const config = await host.text(configFile(node, from, kind));
        if (config === undefined) continue;
        const guest = { kind, id: from };
        const why = numberToBe(config) === undefined && (await whyNotRenumbered(host, node, guest));
        if (why) throw failed(guest, to, why);
        onProgress(`${formatGuest(guest)} -> ${to}`);
        const change = { what: `give VM ${from} the number ${to}`, undo: `the same from ${to} to ${from}` };
        await host.change(change, (writer) => renumber(writer, node, from, to));
      }
      return list;
    },
  };
}

/** Finds the guests that an interrupted run was renumbering. They stay locked until that is finished. */
export async function unfinishedRenumbering(reader: Reader, node: string): Promise<Renumbering[]> {
  const ids = await vmsOf(reader, node);
  const texts = await Promise.all(ids.map((id) => reader.text(configFile(node, id))));
  return ids.flatMap((from, index) => {
    const to = numberToBe(texts[index]);
    return to === undefined ? [] : [{ kind: "qemu", from, to }];
  });
}

export function finishRenumbering(node: string, renumberings: readonly Renumbering[]): Step {
  return {
    ...renumberGuests(node, renumberings),
    why: "an earlier run of tailmox up was interrupted, and these guests cannot start until this step is finished",
  };
}

/** Returns why a guest cannot be renumbered, as the end of a sentence, or undefined if it can. */
export async function whyNotRenumbered(
  reader: Reader,
  node: string,
  { kind, id }: { readonly kind: "qemu" | "lxc"; readonly id: number },
): Promise<string | undefined> {
  if (kind === "lxc") return "it is a container, and tailmox renumbers only VMs";
  const config = await reader.text(configFile(node, id));
  if (config === undefined) return "it does not exist on this host";
  const parsed = parseGuestConfig(config);
  const lock = parsed.settings.get("lock");
  if (lock !== undefined) return `it is locked (${lock})`;
  if (isSet(parsed, "template")) return "it is a template, whose disks cannot be renamed";
  if ((await readPower(reader, node, id)) !== "stopped") return "it is not stopped";
  const sections = async (name: string) => parseSections((await reader.text(`/etc/pve/${name}`)) ?? "");
  if (idsOf(await sections("ha/resources.cfg")).includes(`${id}`)) return "it is managed by HA";
  if (idsOf(await sections("replication.cfg")).some((job) => job.startsWith(`${id}-`)))
    return "it has a replication job";
  return whyDisksStay(config, id, await sections("storage.cfg"), await usedByOthers(reader, node, id));
}

/** Returns why the disks cannot be renamed, judging by their names and the types of their storages. */
function whyDisksStay(
  config: string,
  id: number,
  storages: readonly Section[],
  others: ReadonlyMap<string, number>,
): string | undefined {
  const hasSnapshots = snapshotNames(parseGuestConfig(config)).length > 0;
  for (const volume of volumesOf(config)) {
    const user = others.get(volume.id);
    const storage = storageOf(storages, volume.id);
    const type = storage?.type ?? "unknown";
    if (volume.owner !== id) return `its disk ${volume.id} is named after another guest's VMID`;
    if (volume.isBase) return `linked clones may depend on its disk ${volume.id}`;
    if (user !== undefined) return `VM ${user} also uses its disk ${volume.id}`;
    if (!RENAMING.includes(type))
      return `its disk ${volume.id} is on a storage of type ${type}, where tailmox cannot rename disks`;
    // On these storages a snapshot is a separate volume, which would keep its old name.
    const ofTheirOwn =
      type === "lvmthin" || (storage !== undefined && isOn(storage, "snapshot-as-volume-chain"));
    if (hasSnapshots && ofTheirOwn)
      return `it has snapshots on the storage "${volume.storage}", which cannot be renamed`;
  }
  return undefined;
}

/** On these storage types Proxmox renames a disk with its snapshots, or on lvmthin a disk without any. */
const RENAMING = ["dir", "zfspool", "lvmthin"];

/** Maps the volumes of this node's other VMs to their VMIDs. */
async function usedByOthers(reader: Reader, node: string, id: number): Promise<Map<string, number>> {
  const others = (await vmsOf(reader, node)).filter((other) => other !== id);
  const used = others.map(async (other) =>
    volumesOf((await reader.text(configFile(node, other))) ?? "").map(
      (volume) => [volume.id, other] as const,
    ),
  );
  return new Map((await Promise.all(used)).flat());
}

/**
 * Every step can be repeated. The old configuration is removed last. Until then it reserves the old VMID, is locked and
 * names the new VMID, so that the next run can finish an interrupted one.
 */
async function renumber(writer: Writer, node: string, from: number, to: number): Promise<void> {
  const config = (await writer.text(configFile(node, from))) ?? "";
  const there = await writer.text(configFile(node, to));
  const isMoved = numberToBe(config) === to && there !== undefined && there !== reserved(from);
  if (!isMoved) await moveDisks(writer, config, from, to);
  await updatePveFile(writer, "/etc/pve/jobs.cfg", (text) => text && renumberJobs(text, from, to));
  await updatePveFile(writer, "/etc/pve/user.cfg", (text) => text && renumberUsers(text, from, to));
  await updatePveFile(writer, configFile(node, from), () => undefined);
  await syncDisk(writer);
}

async function moveDisks(writer: Writer, config: string, from: number, to: number): Promise<void> {
  const free = withoutMark(config);
  const disks = volumesOf(free).flatMap(({ id }) => [id, renumberVolume(id, from, to)]);
  const argv: Argv = ["perl", "-e", MOVE_DISKS, `${from}`, `${to}`, ...disks];
  const texts = [config, mark(to) + free, free, renumberConfig(free, from, to), reserved(from)];
  const failure = (_: string, likely: string) => failed({ kind: "qemu", id: from }, to, likely);
  await runOrThrow(writer, argv, failure, { input: texts.join("\0"), timeoutMs: 300_000 });
}

/** These lines precede a configuration while its disks are renamed. Proxmox neither starts nor changes a locked VM. */
function mark(to: number): string {
  return `#tailmox is giving this VM the number ${to}, and "tailmox up" finishes it\nlock: migrate\n`;
}

/** The new VMID of a VM that is being renumbered, otherwise undefined. */
function numberToBe(config: string | undefined): number | undefined {
  const number = /^#tailmox is giving this VM the number (\d+)/m.exec(config ?? "")?.[1];
  return number === undefined ? undefined : Number(number);
}

function withoutMark(config: string): string {
  if (numberToBe(config) === undefined) return config;
  return config.replace(/^#tailmox is giving this VM the number .*\n/m, "").replace(/^lock: migrate\n/m, "");
}

/**
 * This configuration reserves the new VMID, because a VM that was created with it meanwhile would own the renamed
 * disks.
 */
function reserved(from: number): string {
  return `#tailmox is giving this number to VM ${from}, and "tailmox up" finishes it\nlock: create\n`;
}

function failed(guest: { kind: "qemu" | "lxc"; id: number }, to: number, likely: string): UserError {
  return new UserError("E_RENUMBER", `${formatGuest(guest)} could not be renumbered to ${to}`, {
    likely,
    fix: "fix the cause, then run tailmox up again to resume",
  });
}

function formatGuest({ kind, id }: { kind: "qemu" | "lxc"; id: number }): string {
  return `${kind === "qemu" ? "VM" : "container"} ${id}`;
}

async function vmsOf(reader: Reader, node: string): Promise<number[]> {
  const names = await reader.list(`/etc/pve/nodes/${node}/qemu-server`);
  return names.flatMap((name) => (/^\d+\.conf$/.test(name) ? [Number.parseInt(name, 10)] : []));
}

function configFile(node: string, id: number, kind: Renumbering["kind"] = "qemu"): string {
  return configPath({ id: `${id}`, tool: kind === "qemu" ? "qm" : "pct" }, node);
}
