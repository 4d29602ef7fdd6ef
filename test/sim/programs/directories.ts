import { MIRRORS_PATH } from "../../../src/storage-tools/mirror-names.ts";
import { directoriesOf } from "../guest-directories.ts";
import { bytesInTree, type Entries, isWithin } from "../trees.ts";
import { Exit, type Program, type SimNode, type Volume } from "../world.ts";

/* mount-mirror.sh and hold-still.sh, and the verbs of directory.sh that are no streams. directory-copies.ts has the others. */

/** Throws as directory.sh does. */
export function openTree(node: SimNode, path: string): Entries {
  const tree = node.trees.treeAt(path);
  if (!tree) throw new Exit(`${path} is not a directory`, 66);
  return tree;
}

export function listingOf(node: SimNode, path: string): string {
  const records = [...openTree(node, path)].map(
    ([name, { type, bytes, modified, changed, number }]) =>
      `${type} ${bytes} ${modified} ${changed} ${number} ${name}\0`,
  );
  const below = [...node.trees.mounts.keys()].filter((one) => one.startsWith(`${path}/`));
  return `${node.trees.locate(path).mount.path}\0${below.join("\n")}\0${records.join("")}`;
}

function volumeAt(node: SimNode, device: string): Volume {
  const volume = node.volumes.get(device.replace(/^\/dev\/(?:zvol\/)?/, ""));
  if (!volume || volume.lv?.isActive === false)
    throw new Exit(`mount: special device ${device} does not exist.`, 32);
  return volume;
}

function mount(node: SimNode, device: string, path: string, isReadOnly: boolean): void {
  const volume = volumeAt(node, device);
  if (!node.trees.isFormatted(volume)) throw new Exit(`mount: ${path}: wrong fs type, bad superblock`, 32);
  if (volume.lv?.isReadOnly && !isReadOnly) throw new Exit(`mount: ${path}: source write-protected`, 32);
  node.trees.edit(path, (editor, rest) => editor.makeDirectory(rest));
  node.trees.mounts.set(path, { path, source: volume, isReadOnly });
}

const fstabOf = (node: SimNode) => (node.read("/etc/fstab") ?? "").split("\n").filter(Boolean);
const setFstab = (node: SimNode, lines: readonly string[]) =>
  node.write("/etc/fstab", lines.map((line) => `${line}\n`).join(""));

function unmount(node: SimNode, path: string): void {
  const { trees, running } = node;
  const used = [...running.keys()].flatMap((id) => [...directoriesOf(node, id).values()]);
  if (trees.mounts.has(path) && used.some((one) => isWithin(one, path)))
    throw new Exit(`umount: ${path}: target is busy.`, 32);
  trees.mounts.delete(path);
  const kept = fstabOf(node).filter((line) => !line.includes(` ${path} ext4 `));
  if (kept.length < fstabOf(node).length) setFstab(node, kept);
  if (node.list(path).length > 0) throw new Exit(`rmdir: failed to remove '${path}': Directory not empty`);
  trees.edit(path, (editor, rest) => editor.remove(rest));
}

export const programs: Record<string, Program> = {
  "mount-mirror.sh"({ node, args: [verb, device = "", path = ""] }) {
    const { trees } = node;
    if (verb === "unmount") {
      unmount(node, path);
      return "";
    }
    if (!trees.mounts.has(path)) {
      if (verb === "format" && !trees.isFormatted(volumeAt(node, device)))
        trees.format(volumeAt(node, device));
      mount(node, device, path, verb === "show");
    }
    if (verb === "format") trees.edit(path, (editor) => editor.makeDirectory("files"));
    if (verb === "keep" && !fstabOf(node).some((line) => line.includes(` ${path} ext4 `)))
      setFstab(node, [...fstabOf(node), `${device} ${path} ext4 discard,nofail 0 0`]);
    return "";
  },
  "directory.sh"({ node, args: [verb, path = "", file = ""] }) {
    if (verb !== "record") return undefined;
    node.write(file, listingOf(node, path));
    return "";
  },
  findmnt({ node, args: [, , , path = ""] }) {
    if (!node.trees.inodeAt(path)) throw new Exit("");
    return `${node.trees.locate(path).mount.path}\n`;
  },
  async "hold-still.sh"({ node, sleep, args: [file = "", seconds] }) {
    node.write(file, "");
    for (let leftMs = 1_000 * Number(seconds); leftMs > 0 && node.has(file); leftMs -= 50) await sleep(50);
    node.write(file, undefined);
    return "";
  },
};

export const overrides: Record<string, Program> = {
  du({ node, args }) {
    const path = args.at(-1) ?? "";
    return node.trees.inodeAt(path)?.type === "d"
      ? `${bytesInTree(openTree(node, path))}\t${path}\n`
      : undefined;
  },
};

/** What df says about a directory in a tree. */
export function spaceOfTree(node: SimNode, path: string) {
  if (path === "/" || !node.trees.inodeAt(path)) return undefined;
  const { source } = node.trees.locate(path).mount;
  const total = "entries" in source ? source.totalBytes : (source.size ?? 2 ** 50);
  return { total, used: bytesInTree(node.trees.entriesOf(source)), type: "ext4", source: "/dev/sdb1" };
}

/** A line with "nofail" is skipped if its volume is missing, or is not activated at boot. */
export function boot(node: SimNode): void {
  for (const [device = "", path = ""] of fstabOf(node).map((line) => line.split(" "))) {
    if (!isWithin(path, MIRRORS_PATH)) continue;
    const volume = node.volumes.get(device.replace(/^\/dev\/(?:zvol\/)?/, ""));
    if (volume?.lv) volume.lv.isActive = !volume.lv.skipsActivation && !volume.lv.staysOffAtBoot;
    if (volume && volume.lv?.isActive !== false) mount(node, device, path, false);
  }
}
