import { randomBytes } from "node:crypto";
import { messageOf, UserError } from "../../errors.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { type GoingRoot, keysOfNode } from "../root-keys.ts";

/**
 * Root's authorized keys of the whole cluster: on each member /root/.ssh/authorized_keys leads here
 * (docs/facts/proxmox.md#cluster-file-system).
 */
const CLUSTER_KEYS = "/etc/pve/priv/authorized_keys";
const ROOT_KEYS = "/root/.ssh/authorized_keys";

/**
 * Lets a host log in to a member, this one or one over ssh, for `forMs`. What takes its key away again is started
 * before: a timer of systemd on that member, which needs neither this process nor its connection. Throws E_ADMIT_KEY;
 * then the key is not accepted.
 */
export async function acceptKey(
  writer: Writer,
  { forMs, ...who }: Pick<Grant, "address" | "key"> & { readonly forMs: number },
): Promise<Grant> {
  // By the clock of the sshd that will compare it.
  const { stdout } = await writer.run(["date", "+%s"], { timeoutMs: 20_000 });
  const now = new Date(Number(stdout) * 1000);
  const grant = { ...who, id: randomBytes(4).toString("hex"), until: new Date(now.getTime() + forMs) };
  await arm(writer, grant.id, forMs);
  const trouble = await edit(writer, 20_000, (text) => [
    ...(text.includes(mark(grant.id)) ? [] : [adding(grantLine(grant))]),
    ...expiredGrants(text, now).map(withoutGrant),
  ]);
  if (trouble === undefined && (await writer.text(ROOT_KEYS))?.includes(mark(grant.id))) return grant;
  await withdrawKey(writer, grant, { joined: false });
  if (trouble !== undefined) {
    throw new UserError("E_ADMIT_KEY", `the key could not be written to ${CLUSTER_KEYS}: ${trouble}`, {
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
 * Takes the line away; a member's key stays accepted, by the line that pvecm wrote, or one like it. While /etc/pve
 * cannot be written (a member of two loses its quorum for a moment when a join begins) it tries again, for a minute;
 * then it throws E_ADMIT_KEY, and leaves it to the timer.
 */
export async function withdrawKey(
  writer: Writer,
  { id, key }: Grant,
  { joined }: { joined: false | { readonly node: string } },
): Promise<void> {
  const trouble = await edit(writer, WRITABLE_MS, (text) => [
    ...(joined && !hasOwnLine(text, key) ? [adding(`${key} root@${joined.node}`)] : []),
    ...(text.includes(mark(id)) ? [withoutGrant(id)] : []),
  ]);
  if (trouble !== undefined) {
    throw new UserError("E_ADMIT_KEY", `the key is still in ${CLUSTER_KEYS}: ${trouble}`, {
      likely: "/etc/pve is read-only because the node has no quorum",
      fix: `none needed: sshd rejects the key once it expires, and a timer on ${writer.name} removes it (systemctl list-timers "${unit(id)}*")`,
    });
  }
  await writer.run(["systemctl", "stop", `${unit(id)}.timer`], { timeoutMs: 20_000 });
}

/**
 * The cluster has forgotten a host: the line goes by which pvecm accepted its root key for good. Other lines of that
 * key are somebody's own, and stay; so does one that another member needs, whose disk is a copy of the same.
 */
export async function withdrawRootKey(
  writer: Writer,
  { key, node }: { readonly key: string; readonly node: string },
): Promise<void> {
  const own = await readRootKey(writer);
  const others = (await writer.list("/etc/pve/nodes")).filter((name) => name !== node);
  const trouble = await edit(writer, WRITABLE_MS, (text) => {
    const owners = ownersOf(text, key);
    const isNeeded = own === key || owners.some((owner) => others.includes(owner));
    return owners.length === 0 || isNeeded ? [] : [`\\|^${key} root@[^ ]*$|d`];
  });
  if (trouble !== undefined) throw keyStays(node, trouble);
}

function keyStays(node: string, trouble: string): UserError {
  return new UserError("E_ADMIT_KEY", `${node}'s key is still in ${CLUSTER_KEYS}: ${trouble}`, {
    likely: "/etc/pve is read-only because the node has no quorum",
    fix: `on a node that has quorum, remove the line that ends with root@${node} from ${CLUSTER_KEYS}`,
  });
}

/** The cluster's keys, as they are. */
export async function readClusterKeys(reader: Pick<Reader, "text">): Promise<string> {
  return (await reader.text(CLUSTER_KEYS)) ?? "";
}

/** A node has left: every line goes that lets its root in. Throws E_ADMIT_KEY. */
export async function forgetRootKey(writer: Writer, going: GoingRoot): Promise<void> {
  const trouble = await edit(writer, WRITABLE_MS, (text) =>
    keysOfNode(text, going).flatMap((key) => [`\\,${key} ,d`, `\\,${key}$,d`]),
  );
  if (trouble !== undefined) throw keyStays(going.node, trouble);
}

/**
 * Before a join: gives what takes this host's root key out of the cluster again, should the join be taken back. It
 * does nothing where the key is accepted already, or nobody can tell: then it is somebody's own.
 */
export async function keyForgetter(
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
 * A join that was taken back late has left this host's root key in the cluster, accepted for good. This host may have
 * come in by that very key, so from now on it is accepted for the time of the next join. Without a certificate there
 * the join did not get so far (docs/facts/proxmox.md#join), and the line is somebody's own.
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

/** The key that pvecm uses; pve-cluster makes it on every host (docs/facts/proxmox.md#create). */
export async function readRootKey(reader: Pick<Reader, "text">): Promise<string | undefined> {
  return /^ssh-rsa [A-Za-z0-9+/]+=*/.exec((await reader.text("/root/.ssh/id_rsa.pub")) ?? "")?.[0];
}

/** Whether the key is accepted by a line that stays. */
export async function keyIsKept(reader: Pick<Reader, "text">, key: string): Promise<boolean> {
  return hasOwnLine((await reader.text(CLUSTER_KEYS).catch(() => undefined)) ?? "", key);
}

const WRITABLE_MS = 60_000;

/**
 * Edits the cluster's keys until nothing is left to do, for `ms`; gives in words what kept it from that. By sed, on
 * the host itself: pvecm and other joins change the file as well, and their lines would be lost between a read and a
 * write over ssh.
 */
async function edit(
  writer: Writer,
  ms: number,
  leftToDo: (text: string) => readonly string[],
): Promise<string | undefined> {
  let trouble = "the change does not persist";
  const look = async () => leftToDo((await writer.text(CLUSTER_KEYS)) ?? "");
  const done = await poll(ms, 1_000, async () => {
    try {
      const expressions = (await look()).flatMap((one) => ["-e", one]);
      if (expressions.length === 0) return true;
      const { exitCode, stderr } = await writer.run(editing(expressions), { timeoutMs: 20_000 });
      if (exitCode !== 0) trouble = stderr.trim() || "sed gave no reason";
      return (await look()).length === 0 ? true : undefined;
    } catch (error) {
      trouble = messageOf(error);
      return undefined;
    }
  });
  return done ? undefined : trouble;
}

/** One at a time on this host: a sed that has read the file before another wrote it brings the old lines back. */
function editing(expressions: readonly string[]): Argv {
  return ["flock", "/run/lock/tailmox-keys", "sed", "-i", ...expressions, CLUSTER_KEYS];
}

/** For sed: a line behind the last one. Before what deletes: a deleted last line would take it along. */
function adding(line: string): string {
  return `$a ${line}`;
}

function withoutGrant(id: string): string {
  return `/ ${mark(id)}$/d`;
}

function unit(id: string): string {
  return `tailmox-admit-${id}`;
}

/** Half a minute later than this process would do it. Tried again while /etc/pve cannot be written. */
async function arm(writer: Writer, id: string, forMs: number): Promise<void> {
  const seconds = Math.ceil(forMs / 1000) + 30;
  const argv: Argv = [
    ...(["systemd-run", "--quiet", "--collect", `--unit=${unit(id)}`] as const),
    ...[`--on-active=${seconds}`, "--timer-property=AccuracySec=1s", "--service-type=oneshot"],
    ...["--property=Restart=on-failure", "--property=RestartSec=10"],
    "--description=Takes the key of a host away that tailmox admit let in",
    "--",
    ...editing(["-e", withoutGrant(id)]),
  ];
  const { exitCode, stderr } = await writer.run(argv, { timeoutMs: 20_000 });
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

/** A joiner's key, accepted for some minutes. */
export interface Grant {
  /** Eight hexadecimal digits: tells this line from all others. */
  readonly id: string;
  /** The joiner's tailnet address: the only one that the key is accepted from. */
  readonly address: string;
  /** Type and key, as authorized_keys has them. */
  readonly key: string;
  readonly until: Date;
}

/**
 * The line of authorized_keys. sshd itself stops accepting it (sshd(8), expiry-time), should nobody take it away. Its
 * comment has two words, since pvecm takes lines of one key and one word for the same, and would leave its own out.
 */
export function grantLine({ id, address, key, until }: Grant): string {
  return `from="${address}",expiry-time="${stamp(until)}Z" ${key} ${mark(id)}`;
}

/** What a grant's line ends with. */
function mark(id: string): string {
  return `tailmox admit-${id}`;
}

/** The grants whose time is over: a power cut took away what would have removed them. */
export function expiredGrants(text: string, now: Date): string[] {
  const lines = text.matchAll(/^from="[\d.]+",expiry-time="(\d{14})Z" .* tailmox admit-([0-9a-f]{8})$/gm);
  return [...lines].flatMap(([, expiry = "", id = ""]) => (expiry <= stamp(now) ? [id] : []));
}

/** Whether another line than a grant accepts this key. */
export function hasOwnLine(text: string, key: string): boolean {
  return text.split("\n").some((line) => line.includes(key) && !/ tailmox admit-[0-9a-f]{8}$/.test(line));
}

/** The hosts by whose names pvecm has accepted a key for good: it writes `KEY root@HOST`. */
export function ownersOf(text: string, key: string): string[] {
  const lines = text.split("\n").filter((line) => line.startsWith(`${key} root@`));
  return lines.map((line) => line.slice(`${key} root@`.length)).filter((host) => /^\S+$/.test(host));
}

/** In UTC, as sshd reads it: 20261123101500. */
function stamp(time: Date): string {
  return time.toISOString().replace(/[-:T]|\.\d+Z$/g, "");
}
