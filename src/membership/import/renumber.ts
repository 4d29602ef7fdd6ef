import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Reader, Writer } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { editPveFile } from "../../pve/files/config-files.ts";
import { readPower } from "../../pve/guests/vms.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import MOVE_DISKS from "./move-disks.pl" with { type: "text" };
import { renumberConfig, renumberJobs, renumberUsers, renumberVolume, volumesOf } from "./renumber-config.ts";

/** Another number for a guest of this host. */
export interface Renumbering {
  readonly kind: "qemu" | "lxc";
  readonly from: number;
  /** Free on this host, and where it is going. */
  readonly to: number;
}

/**
 * Gives stopped guests of a standalone host other numbers, and their disks the names that go with them: a disk that
 * keeps its old name is deleted with the next guest of that number. Source: docs/facts/proxmox.md#another-number.
 */
export function renumberGuests(node: string, renumberings: readonly Renumbering[]): Step {
  const list = renumberings.map(({ kind, from, to }) => `${wordsOf({ kind, id: from })} -> ${to}`).join(", ");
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
    do: async (host, doing) => {
      for (const { kind, from, to } of renumberings) {
        const config = await host.text(configFile(node, from, kind));
        if (config === undefined) continue;
        const guest = { kind, id: from };
        const why = numberToBe(config) === undefined && (await whyNotRenumbered(host, node, guest));
        if (why) throw failed(guest, to, why);
        doing(`${wordsOf(guest)} -> ${to}`);
        const change = { what: `give VM ${from} the number ${to}`, undo: `the same from ${to} to ${from}` };
        await host.change(change, (writer) => renumber(writer, node, from, to));
      }
      return list;
    },
  };
}

/** What an earlier run was ended in the middle of; until it is finished those guests are locked. */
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

/** In words that go on after "VM 105 cannot get another number: "; undefined when it can. */
export async function whyNotRenumbered(
  reader: Reader,
  node: string,
  { kind, id }: { readonly kind: "qemu" | "lxc"; readonly id: number },
): Promise<string | undefined> {
  if (kind === "lxc") return "it is a container, and tailmox renumbers only VMs";
  const config = await reader.text(configFile(node, id));
  if (config === undefined) return "it does not exist on this host";
  const current = config.split(/^\[/m)[0] ?? "";
  const lock = /^lock:[ \t]*(\S+)/m.exec(current)?.[1];
  if (lock !== undefined) return `it is locked (${lock})`;
  if (/^template:[ \t]*1/m.test(current)) return "it is a template, whose disks cannot be renamed";
  if ((await readPower(reader, node, id)) !== "stopped") return "it is not stopped";
  const pve = async (name: string) => (await reader.text(`/etc/pve/${name}`)) ?? "";
  if (new RegExp(`^vm:[ \\t]*${id}\\s*$`, "m").test(await pve("ha/resources.cfg"))) {
    return "it is managed by HA";
  }
  if (new RegExp(`^\\w+:[ \\t]*${id}-\\d+\\s*$`, "m").test(await pve("replication.cfg"))) {
    return "it has a replication job";
  }
  return whyDisksStay(config, id, await pve("storage.cfg"), await usedByOthers(reader, node, id));
}

/** Pure: by the names of its disks, and what their storages can do. */
function whyDisksStay(
  config: string,
  id: number,
  storages: string,
  others: ReadonlyMap<string, number>,
): string | undefined {
  const hasSnapshots = /^\[(?!PENDING\]|special:)/im.test(config);
  for (const volume of volumesOf(config)) {
    const user = others.get(volume.id);
    const section = new RegExp(
      `^(\\w+):[ \\t]*${RegExp.escape(volume.storage)}[ \\t]*\\n((?:[ \\t]+.*\\n?)*)`,
      "m",
    );
    const [, type = "unknown", options = ""] = section.exec(storages) ?? [];
    if (volume.owner !== id) return `its disk ${volume.id} is named after another guest's VMID`;
    if (volume.isBase) return `linked clones may depend on its disk ${volume.id}`;
    if (user !== undefined) return `VM ${user} also uses its disk ${volume.id}`;
    if (!RENAMING.includes(type))
      return `its disk ${volume.id} is on a storage of type ${type}, where tailmox cannot rename disks`;
    // There a snapshot is a volume of its own, which keeps its name.
    const ofTheirOwn = type === "lvmthin" || /^\s+snapshot-as-volume-chain\s+1/m.test(options);
    if (hasSnapshots && ofTheirOwn)
      return `it has snapshots on the storage "${volume.storage}", which cannot be renamed`;
  }
  return undefined;
}

/** Types of storages where Proxmox renames a disk together with its snapshots, or (lvmthin) one that has none. */
const RENAMING = ["dir", "zfspool", "lvmthin"];

/** The disks that other VMs of this node name, each with the VM. */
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
 * Each part can be done again. The old configuration goes last: until then it keeps the old number, is locked, and
 * says which number it is getting, so that a run that is ended anywhere is found and finished.
 */
async function renumber(writer: Writer, node: string, from: number, to: number): Promise<void> {
  const config = (await writer.text(configFile(node, from))) ?? "";
  const there = await writer.text(configFile(node, to));
  const isMoved = numberToBe(config) === to && there !== undefined && there !== reserved(from);
  if (!isMoved) await moveDisks(writer, config, from, to);
  for (const [file, edit] of [
    [{ path: "/etc/pve/jobs.cfg", lock: "file-jobs_cfg" }, renumberJobs],
    [{ path: "/etc/pve/user.cfg", lock: "file-user_cfg" }, renumberUsers],
  ] as const) {
    await editPveFile(writer, file, (text) => edit(text, from, to));
  }
  await writer.remove(configFile(node, from));
  await syncDisk(writer);
}

async function moveDisks(writer: Writer, config: string, from: number, to: number): Promise<void> {
  const free = withoutMark(config);
  const disks = volumesOf(free).flatMap(({ id }) => [id, renumberVolume(id, from, to)]);
  const argv: Argv = ["perl", "-e", MOVE_DISKS, `${from}`, `${to}`, ...disks];
  const texts = [config, mark(to) + free, free, renumberConfig(free, from, to), reserved(from)];
  await must(writer, from, to, argv, texts);
}

/** Before a configuration whose disks are being renamed: Proxmox neither starts nor changes a VM with such a lock. */
function mark(to: number): string {
  return `#tailmox is giving this VM the number ${to}, and "tailmox up" finishes it\nlock: migrate\n`;
}

/** The number that a VM is getting; undefined for all others. */
function numberToBe(config: string | undefined): number | undefined {
  const number = /^#tailmox is giving this VM the number (\d+)/m.exec(config ?? "")?.[1];
  return number === undefined ? undefined : Number(number);
}

function withoutMark(config: string): string {
  if (numberToBe(config) === undefined) return config;
  return config.replace(/^#tailmox is giving this VM the number .*\n/m, "").replace(/^lock: migrate\n/m, "");
}

/** Keeps the new number until the disks have it: a VM made meanwhile would take them as its own. */
function reserved(from: number): string {
  return `#tailmox is giving this number to VM ${from}, and "tailmox up" finishes it\nlock: create\n`;
}

async function must(
  writer: Writer,
  from: number,
  to: number,
  argv: Argv,
  texts: readonly string[],
): Promise<void> {
  const { exitCode, stderr } = await writer.run(argv, { input: texts.join("\0"), timeoutMs: 300_000 });
  if (exitCode !== 0)
    throw failed({ kind: "qemu", id: from }, to, lastLines(stderr, 3) || "Proxmox gave no reason");
}

function failed(guest: { kind: "qemu" | "lxc"; id: number }, to: number, likely: string): UserError {
  return new UserError("E_RENUMBER", `${wordsOf(guest)} could not be renumbered to ${to}`, {
    likely,
    fix: "fix the cause, then run tailmox up again to resume",
  });
}

function wordsOf({ kind, id }: { kind: "qemu" | "lxc"; id: number }): string {
  return `${kind === "qemu" ? "VM" : "container"} ${id}`;
}

async function vmsOf(reader: Reader, node: string): Promise<number[]> {
  const names = await reader.list(`/etc/pve/nodes/${node}/qemu-server`);
  return names.flatMap((name) => (/^\d+\.conf$/.test(name) ? [Number.parseInt(name, 10)] : []));
}

function configFile(node: string, id: number, kind: Renumbering["kind"] = "qemu"): string {
  return `/etc/pve/nodes/${node}/${kind === "qemu" ? "qemu-server" : "lxc"}/${id}.conf`;
}
