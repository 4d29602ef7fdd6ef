import { unix } from "../host/unix-text.ts";

/** A departing node, and what distinguishes its SSH keys from those of the remaining nodes. */
export interface GoingRoot {
  readonly node: string;
  /** Its root key as "TYPE KEY", if it could be read. */
  readonly key?: string | undefined;
  /** The names of the remaining nodes. */
  readonly names: readonly string[];
  /** Their root keys, as far as they could be read. These are never revoked, whatever their comment says. */
  readonly keys: readonly string[];
}

/** The public key in a line of authorized_keys as "TYPE KEY", or undefined if there is none. */
export function keyIn(line: string): string | undefined {
  return line.startsWith("#")
    ? undefined
    : unix(/(?:^|\s)((?:ssh|ecdsa|sk-ssh|sk-ecdsa)-[\w@.-]+ [A-Za-z0-9+/]+=*)(?=\s|$)/).exec(line)?.[1];
}

/**
 * The keys with which a node's root can log in: its own, and those that pvecm labelled with its name. The label is the
 * hostname from when the key was created, so it does not count for a key of a remaining node.
 */
export function keysOfNode(text: string, { node, key, keys }: GoingRoot): string[] {
  const found = text.split("\n").flatMap((line) => {
    const one = keyIn(line);
    const isIts = one === key || line.endsWith(` root@${node}`);
    return one !== undefined && isIts && !keys.includes(one) ? [one] : [];
  });
  return [...new Set(found)];
}

/**
 * The lines with an RSA key, as Proxmox creates them, that belong to no known node. They are reported and not removed,
 * because a lost login is worse than a surplus key. There are none if the node's own key was found.
 */
export function keysOfNobody(text: string, departing: GoingRoot): string[] {
  if (departing.key !== undefined || keysOfNode(text, departing).length > 0) return [];
  return text.split("\n").filter((line) => {
    const key = keyIn(line);
    const isRemaining = departing.names.some((name) => line.endsWith(` root@${name}`));
    const isGrant = / tailmox admit-\w+$/.test(line);
    return key?.startsWith("ssh-rsa ") && !departing.keys.includes(key) && !isRemaining && !isGrant;
  });
}

/** Whether the node has the same root key as a remaining node, as happens when one disk was cloned from the other. */
export function sharesKey(text: string, { node, key, keys }: GoingRoot): boolean {
  const named = text.split("\n").filter((line) => line.endsWith(` root@${node}`));
  return [key, ...named.map(keyIn)].some((one) => one !== undefined && keys.includes(one));
}
