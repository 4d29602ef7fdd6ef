import { dirname } from "node:path";
import { messageOf } from "../../errors.ts";
import type { Reader, Writer } from "../../host/host.ts";
import { fingerprint } from "../../host/ssh.ts";
import type { Step } from "../../host/step.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { editPveFile, must } from "../../pve/files/config-files.ts";
import { readBlock } from "../../pve/hosts-file.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { type ClusterNode, sameName } from "../../pve/types.ts";
import { type GoingRoot, keyIn, keysOfNobody, keysOfNode, sharesKey } from "../root-keys.ts";
import { forgetRootKey, readClusterKeys, readRootKey } from "../steps/authorize.ts";
import { distributeNodeNames, type ReachNode } from "../steps/names-everywhere.ts";
import { type ConfigFile, changedEntries, type Parting, withoutNode } from "./references.ts";

/** True as well where nobody can tell. */
export async function isListed(reader: Reader, node: string): Promise<boolean> {
  const conf = parseCorosyncConf((await reader.text("/etc/pve/corosync.conf")) ?? "");
  return conf?.nodes.some(({ name }) => name === node) ?? true;
}

/** Entries of `files` that name a node or its guests. */
export function forgetEntries(
  name: string,
  files: readonly ConfigFile[],
  parting: Parting,
  entries: readonly string[],
): Step {
  return {
    name,
    title: `remove ${parting.node} and its guests from ${entries.join(", ")}`,
    usually: "usually 2 s",
    check: async (host) => (await namedEntries(host, files, parting)).length === 0,
    do: async (host) => {
      const change = {
        what: `remove ${parting.node} from ${name}`,
        undo: "restore the files from the backup of /etc/pve",
      };
      await host.change(change, (writer) => editEntries(writer, files, parting));
      return `${entries.length} changed`;
    },
  };
}

/** What names the node, such as "replication job 300-0". */
export async function namedEntries(
  reader: Reader,
  files: readonly ConfigFile[],
  parting: Parting,
): Promise<string[]> {
  const found = files.map(async (file) => {
    const text = (await reader.text(file.path)) ?? "";
    return changedEntries(file, text, withoutNode(text, file, parting));
  });
  return (await Promise.all(found)).flat();
}

export async function editEntries(
  writer: Writer,
  files: readonly ConfigFile[],
  parting: Parting,
): Promise<void> {
  for (const file of files) await editPveFile(writer, file, (text) => withoutNode(text, file, parting));
}

/**
 * Brings the new node list to the members' disks: one that lost its power now would start with the old one
 * (docs/facts/proxmox.md#after-a-split).
 */
export async function syncNodes(members: readonly ClusterNode[], reach: ReachNode): Promise<void> {
  await Promise.all(
    members
      .filter(({ online }) => online)
      .map(async (member) => {
        const shell = await reach(member);
        if (typeof shell === "string") return;
        await shell.change({ what: "sync", undo: "nothing" }, syncDisk).catch(() => undefined);
      }),
  );
}

/** Its root could log in to all members. */
export function forgetKey(going: GoingRoot): Step {
  const { node } = going;
  return {
    name: "SSH key",
    title: `remove the root SSH key of ${node}, so that no node accepts it`,
    usually: "usually under 1 s",
    check: async (host) => keysOfNode(await readClusterKeys(host), going).length === 0,
    do: async (host) => {
      const change = {
        what: `remove the root key of ${node} from the cluster`,
        undo: `tailmox up on ${node}`,
      };
      await host.change(change, (writer) => forgetRootKey(writer, going));
      return "removed";
    },
  };
}

/** Root keys of members, by which a line is theirs whatever name stands behind it. */
export async function readRootKeys(members: readonly ClusterNode[], reach: ReachNode): Promise<string[]> {
  const keys = members
    .filter(({ online }) => online)
    .map(async (member) => {
      const shell = await reach(member);
      const key = typeof shell === "string" ? undefined : await readRootKey(shell).catch(() => undefined);
      return key === undefined ? [] : [key];
    });
  return (await Promise.all(keys)).flat();
}

/** What nobody but an administrator can decide: whose keys these are. */
export function keyWarnings(text: string, going: GoingRoot): string[] {
  const { node } = going;
  const unknown = keysOfNobody(text, going).map(
    (line) =>
      `${fingerprint(keyIn(line) ?? "")} (${line.replace(/.*[=A-Za-z0-9+/]{40,}\s*/, "") || "no name"})`,
  );
  return [
    ...(unknown.length > 0
      ? [
          `No key in /etc/pve/priv/authorized_keys is labelled ${node}, and these keys belong to no known node: ${unknown.join(", ")}. If one of them belongs to ${node}, it can still log in as root: delete that line from the file.`,
        ]
      : []),
    ...(sharesKey(text, going)
      ? [
          `${node} has the same root SSH key as a remaining node, so it can still log in. Give the remaining node a new key.`,
        ]
      : []),
  ];
}

/** Its folder in /etc/pve, of which a copy stays in `copies`, also of the guests that nobody could take over. */
export function forgetFolder(node: string, copies: string): Step {
  const folder = `/etc/pve/nodes/${node}`;
  return {
    name: "node directory",
    title: `back up and delete ${folder}`,
    usually: "usually under 1 s",
    check: async (host) => !(await host.list("/etc/pve/nodes")).includes(node),
    do: async (host) => {
      const change = { what: `remove ${folder}`, undo: `cp -r ${copies}/${node} /etc/pve/nodes/` };
      await host.change(change, (writer) => removeFolder(writer, folder, `${copies}/${node}`));
      return "removed";
    },
  };
}

/** What was cut off in the middle of its removal has a copy that is whole in the folder of the run before. */
async function removeFolder(writer: Writer, folder: string, copy: string): Promise<void> {
  await must(writer, ["install", "-d", "-m", "0700", dirname(copy)]);
  await must(writer, ["cp", "-r", "-T", "--", folder, copy]);
  await must(writer, ["sync", "--file-system", dirname(copy)]);
  await must(writer, ["rm", "-r", "--", folder]);
}

/** The names that tailmox wrote into /etc/hosts on the members; what others wrote there stays. */
export function forgetName(
  node: string,
  members: readonly ClusterNode[],
  knownBy: readonly string[],
  reach: ReachNode,
): Step {
  return {
    name: "hosts file",
    title: `remove ${node} from /etc/hosts on ${knownBy.join(", ")}`,
    usually: "usually 2-5 s",
    check: async () => false,
    do: async (host) => {
      const change = {
        what: `remove ${node} from /etc/hosts`,
        undo: "restore /etc/hosts from /var/lib/tailmox/backups on each node",
      };
      return host.change(change, async () => {
        const wanted = members.filter(({ name }) => knownBy.includes(name));
        const missed = wanted.map(async (member) => {
          const shell = await reach(member);
          if (typeof shell === "string") return [`${member.name} (${shell})`];
          const trouble = await distributeNodeNames(shell, member, members).then(() => undefined, messageOf);
          return trouble === undefined ? [] : [`${member.name} (${trouble})`];
        });
        const left = (await Promise.all(missed)).flat();
        return left.length === 0
          ? "updated"
          : `not updated on ${left.join(", ")}; run tailmox up there to update it`;
      });
    },
  };
}

/** The members on which tailmox's own lines have the name; those that cannot be asked are not among them. */
export async function whoKnows(
  node: string,
  members: readonly ClusterNode[],
  reach: ReachNode,
): Promise<string[]> {
  const found = members.map(async (member) => {
    const shell = await reach(member);
    const text =
      typeof shell === "string" ? undefined : await shell.text("/etc/hosts").catch(() => undefined);
    const isNamed = readBlock(text ?? "")?.some(({ name }) => sameName(name, node));
    return isNamed ? [member.name] : [];
  });
  return (await Promise.all(found)).flat();
}
