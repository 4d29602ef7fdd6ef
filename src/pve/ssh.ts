import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Host, HostKey } from "../host/host.ts";
import { presentedHostKey } from "../host/ssh.ts";

/** A host that can be asked, or why not. */
export type Reached =
  | { readonly kind: "host"; readonly host: Host }
  | { readonly kind: "not reached"; readonly why: string };

/**
 * A host over root's ssh, as Proxmox connects members: with the one host key that its own folder in /etc/pve holds
 * (docs/facts/proxmox.md#ssh-between-members). Without such a file, with the key that its sshd shows at its tailnet
 * address. Bounded to about 10 s.
 */
export async function reachHost(
  here: Host,
  {
    name,
    address,
    here: isHere,
  }: { readonly name: string; readonly address: string; readonly here: boolean },
): Promise<Reached> {
  if (isHere) return { kind: "host", host: here };
  const key = await memberKey(here, name, address);
  if (!key) return { kind: "not reached", why: "its SSH server does not respond" };
  const host = here.ssh({ name, address, key });
  const hello = await host.run(["true"], { timeoutMs: 15_000 });
  if (hello.exitCode === 0) return { kind: "host", host };
  const words = lastLines(hello.stderr);
  return { kind: "not reached", why: `ssh as root: ${words || "no response"}` };
}

/** As `reachHost` finds it. */
export async function memberKey(here: Host, name: string, address: string): Promise<HostKey | undefined> {
  const pinned = await here.text(`/etc/pve/nodes/${name}/ssh_known_hosts`);
  return (pinned && parseKnownHost(pinned, name)) || presentedHostKey(here, address);
}

/** The key of a node in the file that Proxmox keeps for it: `<node> ssh-rsa AAAA...`. */
export function parseKnownHost(text: string, name: string): HostKey | undefined {
  for (const line of text.split("\n")) {
    const [host, type, key] = line.trim().split(/\s+/);
    if (host === name && type && key) return { type, key };
  }
  return undefined;
}

/** All of them; throws E_MEMBER_UNREACHED with the names of those that cannot be reached. */
export function allReached(reached: ReadonlyMap<string, Reached>): Map<string, Host> {
  const hosts = new Map<string, Host>();
  const missing: string[] = [];
  for (const [name, one] of reached) {
    if (one.kind === "host") hosts.set(name, one.host);
    else missing.push(`${name} (${one.why})`);
  }
  if (missing.length === 0) return hosts;
  throw new UserError("E_MEMBER_UNREACHED", `cannot log in to ${missing.join(", ")}`, {
    likely: "the node is offline, or root SSH between the nodes does not work",
    fix: "run pvecm updatecerts on this node and on each unreachable node, then try again",
  });
}
