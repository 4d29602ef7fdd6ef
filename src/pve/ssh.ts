import { UserError } from "../errors.ts";
import { lastLines, listed } from "../format.ts";
import type { Host, HostKey, Reader } from "../host/host.ts";
import { presentedHostKey, unreached } from "../host/ssh.ts";
import { trim, unix } from "../host/unix-text.ts";

/** How to reach a node. */
export interface NodeAddress {
  readonly name: string;
  readonly address: string;
  /** Whether it is the host on which tailmox runs. By default, that is decided by the name. */
  readonly here?: boolean;
  /** A host key that was recorded earlier, for when /etc/pve may no longer have it. */
  readonly key?: HostKey | undefined;
}

/** The result of logging in to a node. */
export type Reached<Node extends Host = Host> = { readonly kind: "host"; readonly host: Node } | NotReached;

interface NotReached {
  readonly kind: "not reached";
  /** The reason, as a phrase that can follow the node's name. */
  readonly why: string;
  /** The last lines that ssh printed. It is empty if no SSH server answered the request for a host key. */
  readonly stderr: string;
}

/**
 * Logs in to a node as root, as Proxmox does between nodes, and checks that a command runs there. An unreachable node
 * costs about 10 s.
 */
export async function reachHost(here: Host, node: NodeAddress): Promise<Reached> {
  if (node.here) return { kind: "host", host: here };
  const host = await connect(here, { ...node, key: node.key ?? (await recordedHostKey(here, node.name)) });
  if (!host) return { kind: "not reached", why: "its SSH server does not respond", stderr: "" };
  const result = await host.run(["true"], { timeoutMs: 20_000 });
  if (result.exitCode === 0) return { kind: "host", host };
  const stderr = lastLines(result.stderr);
  return { kind: "not reached", why: `ssh as root: ${stderr || "no response"}`, stderr };
}

/**
 * Prepares a connection that opens with its first command, without reading /etc/pve. If no key is given, it accepts the
 * one that the SSH server presents, and returns undefined if no server answers.
 */
export async function connect(here: Host, { name, address, key }: NodeAddress): Promise<Host | undefined> {
  const accepted = key ?? (await presentedHostKey(here, address));
  return accepted && here.ssh({ name, address, key: accepted });
}

/** Returns the host key that Proxmox has recorded for a node (docs/dev/facts/proxmox.md#ssh-between-members). */
export async function recordedHostKey(here: Reader, name: string): Promise<HostKey | undefined> {
  return parseKnownHost((await here.text(knownHostsFile(name))) ?? "", name);
}

export function knownHostsFile(node: string): string {
  return `/etc/pve/nodes/${node}/ssh_known_hosts`;
}

/** Finds a node's key in a known_hosts file, whose lines look like `pve1 ssh-rsa AAAA...`. */
export function parseKnownHost(text: string, name: string): HostKey | undefined {
  for (const line of text.split("\n")) {
    const [host, type, key] = trim(line).split(unix(/\s+/));
    if (host === name && type && key) return { type, key };
  }
  return undefined;
}

/** Returns the nodes by name. Throws E_MEMBER_UNREACHED, naming every node that was not reached. */
export function allReached<Node extends Host>(
  reached: ReadonlyMap<string, Reached<Node>>,
): Map<string, Node> {
  const hosts = new Map<string, Node>();
  const failures = new Map<string, NotReached>();
  for (const [name, result] of reached) {
    if (result.kind === "host") hosts.set(name, result.host);
    else failures.set(name, result);
  }
  if (failures.size > 0) throw loginError(failures);
  return hosts;
}

/** Whether ssh has failed at a key. `pvecm updatecerts` repairs only that, and does not help a node that is powered off. */
export function isKeyFailure(stderr: string): boolean {
  return /Permission denied|host key/i.test(stderr);
}

export function loginError(failures: ReadonlyMap<string, NotReached>): UserError {
  const [[name, failure] = []] = failures;
  const withBadKeys = [...failures].flatMap(([name, { stderr }]) => (isKeyFailure(stderr) ? name : []));
  if (name && failure && failures.size === 1 && withBadKeys.length === 0) {
    return unreached(name, failure.stderr || "it is powered off, or its internet connection is down");
  }
  const list = [...failures].map(([name, { why }]) => `${name} (${why})`).join(", ");
  const advice =
    withBadKeys.length === 0
      ? { likely: "they are powered off, or their internet connection is down", fix: "tailmox status" }
      : {
          likely: "root SSH between the nodes does not work",
          fix: `run pvecm updatecerts on this node and on ${listed(withBadKeys)}, then try again. If that does not help, tailmox doctor on that node checks its sshd`,
        };
  return new UserError("E_MEMBER_UNREACHED", `cannot log in to ${list}`, advice);
}
