/** A node that goes, as the keys tell it from those that stay. */
export interface GoingRoot {
  readonly node: string;
  /** Its root key (type and key), where it could be asked. */
  readonly key?: string | undefined;
  /** Members that stay. */
  readonly names: readonly string[];
  /** Their root keys, as far as they could be asked: one of these is never taken away, whatever name stands behind it. */
  readonly keys: readonly string[];
}

/** The public key in a line of authorized_keys, as type and key; undefined where there is none. */
export function keyIn(line: string): string | undefined {
  return line.startsWith("#")
    ? undefined
    : /(?:^|\s)((?:ssh|ecdsa|sk-ssh|sk-ecdsa)-[\w@.-]+ [A-Za-z0-9+/]+=*)(?=\s|$)/.exec(line)?.[1];
}

/**
 * The keys by which a node's root gets in: its own, and those that pvecm wrote under its name. That name is the one of the
 * day on which the key was made, so it proves nothing where the key is known.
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
 * What somebody has to look at, since a lost login is worse than a key too many: lines with an RSA key, as Proxmox makes
 * them, that are of no member. None where the node's own key is known.
 */
export function keysOfNobody(text: string, going: GoingRoot): string[] {
  if (going.key !== undefined || keysOfNode(text, going).length > 0) return [];
  return text.split("\n").filter((line) => {
    const key = keyIn(line);
    const isMembers = going.names.some((name) => line.endsWith(` root@${name}`));
    const isGrant = / tailmox admit-\w+$/.test(line);
    return key?.startsWith("ssh-rsa ") && !going.keys.includes(key) && !isMembers && !isGrant;
  });
}

/** Whether the node has the root key of a member that stays: one disk was copied from the other. */
export function sharesKey(text: string, { node, key, keys }: GoingRoot): boolean {
  const named = text.split("\n").filter((line) => line.endsWith(` root@${node}`));
  return [key, ...named.map(keyIn)].some((one) => one !== undefined && keys.includes(one));
}
