import { Exit, type Program, type SimNode } from "../world.ts";

/*
 * Guests' uids and the rules for VMIDs (docs/dev/facts/proxmox.md#guest-identity). They apply only to a node whose version a test
 * has set. None of this uses the product's own code for them.
 */

export const USED_IDS = "/etc/pve/virtual-guest/used-guest-ids";
const versions = new WeakMap<SimNode, string>();

export function setVersion(node: SimNode, version: string): void {
  versions.set(node, version);
}

function isNewer(node: SimNode): boolean {
  return Bun.semver.order(versions.get(node) ?? "9.2.11", "9.2.33") >= 0;
}

const META = /^meta: (.*)\n/m;
const currentOf = (text = "") => text.split(/^(?=\[)/m)[0] ?? "";

function uidIn(text: string | undefined): string | undefined {
  return /^meta:.*\buid=(\w+)/m.exec(currentOf(text))?.[1];
}

export function uidOfGuest(node: SimNode, id: string): string | undefined {
  return uidIn(node.read(node.db.guests.get(id)?.path ?? ""));
}

function newUid({ world }: SimNode): string {
  return [...world.nextSerial().padStart(20, "0")].map((digit) => "abcdefghij"[Number(digit)]).join("");
}

function withUid(text: string, uid: string): string {
  if (uidIn(text) === uid) return text;
  const current = currentOf(text);
  const others = (META.exec(current)?.[1] ?? "")
    .split(",")
    .filter((one) => one && !/^(?:uid|rtime)=/.test(one));
  return `meta: ${[...others, "rtime=1", `uid=${uid}`]}\n${current.replace(META, "")}${text.slice(current.length)}`;
}

/** Proxmox writes a guest's configuration: a newer node keeps or assigns the uid, and an older one drops the setting. */
export function writeConfig(node: SimNode, path: string, text: string): void {
  if (isNewer(node)) node.write(path, withUid(text, uidIn(node.read(path)) ?? newUid(node)));
  else node.write(path, versions.has(node) ? text.replace(/^meta:.*\buid=.*\n/gm, "") : text);
}

export function assertKeepsIdentity(source: SimNode, id: string, target: SimNode): void {
  const isContainer = source.db.guests.get(id)?.path.includes("/lxc/");
  if (isNewer(source) && !isNewer(target) && (isContainer || uidOfGuest(source, id)))
    throw new Exit(`node '${target.name}' would drop the guest identity`, 255);
}

/** The beginning of a restore. The result gives the restored configuration its uid. */
export function reserveForRestore(node: SimNode, id: string, backup: string): (text: string) => string {
  if (!isNewer(node)) return (text) => text;
  if (!node.db.guests.has(id)) registerId(node, Number(id));
  const [own, saved] = [uidOfGuest(node, id), uidIn(backup)];
  if (own && saved && own !== saved) throw new Exit("backup belongs to another guest", 255);
  const isInUse = [...node.db.guests.keys()].some((other) => uidOfGuest(node, other) === saved);
  const uid = own ?? (saved && !isInUse ? saved : newUid(node));
  return (text) => withUid(text, uid);
}

function registerId(node: SimNode, id: number): void {
  const options = /^next-id: (.*)/m.exec(node.read("/etc/pve/datacenter.cfg") ?? "")?.[1] ?? "";
  const option = (name: string) => Number(new RegExp(`\\b${name}=(\\d+)`).exec(options)?.[1] ?? 0);
  const used = node.read(USED_IDS) ?? "";
  const wasUsed = [...used.matchAll(/^(\d+)(?:-(\d+))?$/gm)].some(
    ([, first, last = first]) => Number(first) <= id && id <= Number(last),
  );
  if (option("enforce") && (id < option("lower") || id >= (option("upper") || 1_000_000)))
    throw new Exit(`guest ID ${id} is outside of the range`, 255);
  if (option("enforce") && option("unique") && wasUsed) throw new Exit(`guest ID ${id} was used before`, 255);
  if (!wasUsed) node.write(USED_IDS, `${used}${id}\n`);
}

export const overrides: Record<string, Program> = {
  "dpkg-query"({ node, args: [flag, ...names] }) {
    if (!versions.has(node) || flag !== "-W" || names[0] !== "pve-manager") return undefined;
    const known: Record<string, string> = { corosync: "3.1.9", tailscale: "1.102.3" };
    return names.map((name) => `${name}\t${known[name] ?? versions.get(node)}\n`).join("");
  },
};
