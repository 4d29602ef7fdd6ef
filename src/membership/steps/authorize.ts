import { randomBytes } from "node:crypto";
import { UserError } from "../../errors.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { runTransient } from "../../host/transient.ts";
import { stopUnit } from "../../host/unit.ts";
import { unix } from "../../host/unix-text.ts";
import { CLUSTER_KEYS, editKeys, sedCommand } from "../../pve/files/root-keys.ts";
import { type GoingRoot, keysOfNode } from "../root-keys.ts";

const ROOT_KEYS = "/root/.ssh/authorized_keys";

/**
 * Allows a host to log in to the cluster for `forMs`. It first starts a systemd timer on the node, which revokes the
 * key even if this process or its connection dies. If this throws E_ADMIT_KEY, the key is not accepted.
 */
export async function acceptKey(
  writer: Writer,
  { forMs, ...who }: Pick<Grant, "address" | "key"> & { readonly forMs: number },
): Promise<Grant> {
  // The expiry time must come from the clock of the node whose sshd will check it.
  const { stdout } = await writer.run(["date", "+%s"], { timeoutMs: 20_000 });
  const now = new Date(Number(stdout) * 1000);
  const grant = { ...who, id: randomBytes(4).toString("hex"), until: new Date(now.getTime() + forMs) };
  await startRevokeTimer(writer, grant.id, forMs);
  const lastError = await editKeys(writer, 20_000, (text) => [
    ...(text.includes(mark(grant.id)) ? [] : [appendLine(grantLine(grant))]),
    ...expiredGrants(text, now).map(deleteGrant),
  ]);
  if (lastError === undefined && (await writer.text(ROOT_KEYS))?.includes(mark(grant.id))) return grant;
  await withdrawKey(writer, grant, { joined: false });
  if (lastError !== undefined) {
    throw new UserError("E_ADMIT_KEY", `the key could not be written to ${CLUSTER_KEYS}: ${lastError}`, {
      likely: "/etc/pve is read-only because the node has no quorum",
      fix: `check pvecm status on ${writer.name}, then try again`,
    });
  }
  throw new UserError("E_ADMIT_KEY", `${ROOT_KEYS} is not a link to ${CLUSTER_KEYS}`, {
    likely: "the symbolic link was replaced with a regular file",
    fix: `on ${writer.name}, merge the file into ${CLUSTER_KEYS}, then run: ln -sf ${CLUSTER_KEYS} ${ROOT_KEYS}`,
  });
}

/**
 * Revokes a grant. If the host has joined, its key stays accepted through a permanent line like the one that pvecm
 * writes. While /etc/pve is read-only, as it briefly is when a second node joins, this retries for a minute. It then
 * throws E_ADMIT_KEY and leaves the work to the timer.
 */
export async function withdrawKey(
  writer: Writer,
  { id, key }: Grant,
  { joined }: { joined: false | { readonly node: string } },
): Promise<void> {
  const lastError = await editKeys(writer, WRITABLE_MS, (text) => [
    ...(joined && !hasOwnLine(text, key) ? [appendLine(`${key} root@${joined.node}`)] : []),
    ...(text.includes(mark(id)) ? [deleteGrant(id)] : []),
  ]);
  if (lastError !== undefined) {
    throw new UserError("E_ADMIT_KEY", `the key is still in ${CLUSTER_KEYS}: ${lastError}`, {
      likely: "/etc/pve is read-only because the node has no quorum",
      fix: `none needed: sshd rejects the key once it expires, and a timer on ${writer.name} removes it (systemctl list-timers "${unit(id)}*")`,
    });
  }
  await stopUnit(writer, `${unit(id)}.timer`);
}

/**
 * Removes the permanent line that pvecm wrote for a host that the cluster no longer lists. Other lines with that key
 * were added by an administrator, and stay. The line also stays if another node has the same key, as happens when hosts
 * are cloned from one disk.
 */
export async function withdrawRootKey(
  writer: Writer,
  { key, node }: { readonly key: string; readonly node: string },
): Promise<void> {
  const own = await readRootKey(writer);
  const others = (await writer.list("/etc/pve/nodes")).filter((name) => name !== node);
  const lastError = await editKeys(writer, WRITABLE_MS, (text) => {
    const owners = ownersOf(text, key);
    const isNeeded = own === key || owners.some((owner) => others.includes(owner));
    return owners.length === 0 || isNeeded ? [] : [`\\|^${key} root@[^ ]*$|d`];
  });
  if (lastError !== undefined) throw keyNotRemoved(node, lastError);
}

function keyNotRemoved(node: string, lastError: string): UserError {
  return new UserError("E_ADMIT_KEY", `${node}'s key is still in ${CLUSTER_KEYS}: ${lastError}`, {
    likely: "/etc/pve is read-only because the node has no quorum",
    fix: `on a node that has quorum, remove the line that ends with root@${node} from ${CLUSTER_KEYS}`,
  });
}

export async function readClusterKeys(reader: Pick<Reader, "text">): Promise<string> {
  return (await reader.text(CLUSTER_KEYS)) ?? "";
}

/** Removes every line that authorizes root of a node that has left. Throws E_ADMIT_KEY. */
export async function forgetRootKey(writer: Writer, going: GoingRoot): Promise<void> {
  const lastError = await editKeys(writer, WRITABLE_MS, (text) =>
    keysOfNode(text, going).flatMap((key) => [`\\,${key} ,d`, `\\,${key}$,d`]),
  );
  if (lastError !== undefined) throw keyNotRemoved(going.node, lastError);
}

/**
 * Call this before a join. It returns a function that removes this host's root key from the cluster if the join is
 * rolled back. That function does nothing if the key was already accepted, or if that is unknown, because an
 * administrator may have added it.
 */
export async function prepareKeyRevocation(
  host: Reader,
  member: Host | undefined,
  node: string,
): Promise<() => Promise<void>> {
  const key = await readRootKey(host);
  const before = await member?.text(CLUSTER_KEYS).catch(() => undefined);
  if (!member || key === undefined || before === undefined || hasOwnLine(before, key)) return async () => {};
  const change = { what: `take the root key of ${node} out of the cluster`, undo: `tailmox up on ${node}` };
  return () => member.change(change, (writer) => withdrawRootKey(writer, { key, node }));
}

/**
 * A join that was rolled back late leaves this host's root key in the cluster permanently. This run may depend on that
 * key, so it is replaced with a grant that lasts for the next join. If the cluster has no certificate for this host,
 * the join did not get that far (docs/dev/facts/proxmox.md#join), and an administrator added the line.
 */
export async function limitRootKey(
  host: Reader,
  member: Host | undefined,
  { node, address }: { readonly node: string; readonly address: string },
): Promise<void> {
  const key = await readRootKey(host);
  const certificate = await member?.text(`/etc/pve/nodes/${node}/pve-ssl.pem`);
  if (!member || key === undefined || certificate === undefined) return;
  if (ownersOf((await member.text(CLUSTER_KEYS)) ?? "", key).length === 0) return;
  const change = {
    what: `accept the root key of ${node} for half an hour only`,
    undo: `tailmox up on ${node}`,
  };
  await member.change(change, async (writer) => {
    await acceptKey(writer, { key, address, forMs: 30 * 60_000 });
    await withdrawRootKey(writer, { key, node });
  });
}

/**
 * Reads the public key with which pvecm logs in. pve-cluster creates it on every host (docs/dev/facts/proxmox.md#create).
 */
export async function readRootKey(reader: Pick<Reader, "text">): Promise<string | undefined> {
  return /^ssh-rsa [A-Za-z0-9+/]+=*/.exec((await reader.text("/root/.ssh/id_rsa.pub")) ?? "")?.[0];
}

/** Reports whether a permanent line accepts the key. */
export async function isKeyPermanent(reader: Pick<Reader, "text">, key: string): Promise<boolean> {
  return hasOwnLine((await reader.text(CLUSTER_KEYS).catch(() => undefined)) ?? "", key);
}

const WRITABLE_MS = 60_000;

/**
 * Returns a sed expression that appends a line. It must come before any deletion, because sed skips the remaining
 * expressions once it has deleted the last line.
 */
function appendLine(line: string): string {
  return `$a ${line}`;
}

function deleteGrant(id: string): string {
  return `/ ${mark(id)}$/d`;
}

function unit(id: string): string {
  return `tailmox-admit-${id}`;
}

/**
 * Starts the timer that revokes a grant 30 s after it expires. The timer's service retries while /etc/pve is read-only.
 */
async function startRevokeTimer(writer: Writer, id: string, forMs: number): Promise<void> {
  const { exitCode, stderr } = await runTransient(writer, sedCommand(["-e", deleteGrant(id)]), {
    unit: unit(id),
    description: "tailmox: revokes the temporary SSH key of a joining host",
    type: "oneshot",
    afterS: Math.ceil(forMs / 1000) + 30,
    properties: ["Restart=on-failure", "RestartSec=10"],
    timeoutMs: 20_000,
  });
  if (exitCode === 0) return;
  throw new UserError(
    "E_ADMIT_KEY",
    "the key was not authorized, because the timer that revokes it could not be started",
    {
      likely: stderr.trim() || "systemd-run gave no reason",
      fix: `check systemctl status on ${writer.name}, then try again`,
    },
  );
}

/** A temporary authorization for the root key of a joining host. */
export interface Grant {
  /** Eight hexadecimal digits that identify the grant's line. */
  readonly id: string;
  /** The host's tailnet address. The key is accepted only from there. */
  readonly address: string;
  /** The key with its type, as in authorized_keys. */
  readonly key: string;
  readonly until: Date;
}

/**
 * Formats a grant for authorized_keys. sshd rejects it after its expiry time even if it is never removed (sshd(8)). The
 * comment has two words, because pvecm treats lines with the same key and a one-word comment as duplicates, and would
 * omit its own.
 */
export function grantLine({ id, address, key, until }: Grant): string {
  return `from="${address}",expiry-time="${stamp(until)}Z" ${key} ${mark(id)}`;
}

function mark(id: string): string {
  return `tailmox admit-${id}`;
}

/** Returns the IDs of expired grants. They remain in the file if a power failure cancelled their timers. */
export function expiredGrants(text: string, now: Date): string[] {
  const lines = text.matchAll(
    unix(/^from="[\d.]+",expiry-time="(\d{14})Z" .* tailmox admit-([0-9a-f]{8})$/gm),
  );
  return [...lines].flatMap(([, expiry = "", id = ""]) => (expiry <= stamp(now) ? [id] : []));
}

/** Reports whether a line other than a grant accepts this key. */
export function hasOwnLine(text: string, key: string): boolean {
  return text.split("\n").some((line) => line.includes(key) && !/ tailmox admit-[0-9a-f]{8}$/.test(line));
}

/** Returns the hosts for which pvecm has added this key permanently, as `KEY root@HOST`. */
export function ownersOf(text: string, key: string): string[] {
  const lines = text.split("\n").filter((line) => line.startsWith(`${key} root@`));
  return lines.map((line) => line.slice(`${key} root@`.length)).filter((host) => /^\S+$/.test(host));
}

/** Formats a time in UTC for sshd, such as 20261123101500. */
function stamp(time: Date): string {
  return time.toISOString().replace(/[-:T]|\.\d+Z$/g, "");
}
