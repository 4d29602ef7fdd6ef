import { dirname } from "node:path";
import { readBlock } from "../../cluster/hosts-file.ts";
import { messageOf } from "../../errors.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { runOrThrow } from "../../host/run.ts";
import { fingerprint } from "../../host/ssh.ts";
import type { Step } from "../../host/step.ts";
import { unix } from "../../host/unix-text.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import { removePveDirectory, updatePveFile, writeFailed } from "../../pve/files/write.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { type ClusterNode, sameName } from "../../pve/types.ts";
import { SETTINGS } from "../../state/settings/keys.ts";
import { forNode, readSettings, writeSettings } from "../../state/settings/settings.ts";
import { type GoingRoot, keyIn, keysOfNobody, keysOfNode, sharesKey } from "../root-keys.ts";
import type { Parting } from "../shared-steps.ts";
import { forgetRootKey, readClusterKeys, readRootKey } from "../steps/authorize.ts";
import { distributeNodeNames } from "../steps/node-names.ts";
import { type ConfigFile, changedEntries, withoutNode } from "./references.ts";

/** Also returns true if the node list cannot be read. */
export async function isListed(reader: Reader, node: string): Promise<boolean> {
  const conf = parseCorosyncConf((await reader.text(MASTER_CONF)) ?? "");
  return conf?.nodes.some(({ name }) => name === node) ?? true;
}

/** Removes a node and its guests from the entries of `files`. */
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

/** The entries that refer to the node, such as "replication job 300-0". */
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
  for (const file of files)
    await updatePveFile(writer, file.path, (text) => text && withoutNode(text, file, parting));
}

/** A remaining node that is online, with a connection to it. */
export interface RemainingNode {
  readonly node: ClusterNode;
  readonly host: Host;
}

/**
 * Flushes the new node list to each node's disk, because one that lost power now would start with the old list
 * (docs/dev/facts/proxmox.md#after-a-split).
 */
export async function syncNodes(remaining: readonly RemainingNode[]): Promise<void> {
  await Promise.allSettled(remaining.map(({ host }) => syncNode(host)));
}

/** Revokes the key with which the departing node's root can log in to every node. */
export function forgetKey(departing: GoingRoot): Step {
  const { node } = departing;
  return {
    name: "SSH key",
    title: `remove the root SSH key of ${node}, so that no node accepts it`,
    usually: "usually under 1 s",
    check: async (host) => keysOfNode(await readClusterKeys(host), departing).length === 0,
    do: async (host) => {
      const change = {
        what: `remove the root key of ${node} from the cluster`,
        undo: `tailmox up on ${node}`,
      };
      await host.change(change, (writer) => forgetRootKey(writer, departing));
      return "removed";
    },
  };
}

/** The root keys of these nodes, which identify their lines in authorized_keys whatever the comment says. */
export async function readRootKeys(remaining: readonly RemainingNode[]): Promise<string[]> {
  const keys = await Promise.all(remaining.map(({ host }) => readRootKey(host).catch(() => undefined)));
  return keys.filter((key) => key !== undefined);
}

/** Warns about the keys whose owner only an administrator can determine. */
export function keyWarnings(text: string, departing: GoingRoot): string[] {
  const { node } = departing;
  const unknown = keysOfNobody(text, departing).map(
    (line) =>
      `${fingerprint(keyIn(line) ?? "")} (${line.replace(unix(/.*[=A-Za-z0-9+/]{40,}\s*/), "") || "no name"})`,
  );
  return [
    ...(unknown.length > 0
      ? [
          `No key in /etc/pve/priv/authorized_keys is labelled ${node}, and these keys belong to no known node: ${unknown.join(", ")}. If one of them belongs to ${node}, it can still log in as root: delete that line from the file.`,
        ]
      : []),
    ...(sharesKey(text, departing)
      ? [
          `${node} has the same root SSH key as a remaining node, so it can still log in. Give the remaining node a new key.`,
        ]
      : []),
  ];
}

/**
 * Deletes the node's directory in /etc/pve after copying it to `backup`, including the guests that no other node could
 * take.
 */
export function forgetDirectory(node: string, backup: string): Step {
  const directory = `/etc/pve/nodes/${node}`;
  return {
    name: "node directory",
    title: `back up and delete ${directory}`,
    usually: "usually under 1 s",
    check: async (host) => !(await host.list("/etc/pve/nodes")).includes(node),
    do: async (host) => {
      await forgetSettings(host, node);
      const change = { what: `remove ${directory}`, undo: `cp -r ${backup}/${node} /etc/pve/nodes/` };
      await host.change(change, (writer) => removeDirectory(writer, directory, `${backup}/${node}`));
      return "removed";
    },
  };
}

/** A later node of this name may be at another site. A damaged file yields no keys, and so cannot block a removal. */
async function forgetSettings(host: Host, node: string): Promise<void> {
  const { texts } = await readSettings(host);
  const own = SETTINGS.filter(({ key }) => key.endsWith(".NODE")).map((setting) => forNode(setting, node));
  await writeSettings(
    host,
    own.filter(({ key }) => texts.has(key)).map((setting) => [setting, undefined]),
  );
}

/** If an earlier run was interrupted while deleting the directory, that run's backup has the complete copy. */
async function removeDirectory(writer: Writer, directory: string, saved: string): Promise<void> {
  await runOrThrow(writer, ["install", "-d", "-m", "0700", dirname(saved)], writeFailed);
  await runOrThrow(writer, ["cp", "-r", "-T", "--", directory, saved], writeFailed);
  await runOrThrow(writer, ["sync", "--file-system", dirname(saved)], writeFailed);
  await removePveDirectory(writer, directory);
}

/** Removes the node from tailmox's block in /etc/hosts. Other lines are left alone. */
export function forgetName(
  node: string,
  nodes: readonly ClusterNode[],
  knownBy: readonly RemainingNode[],
): Step {
  return {
    name: "hosts file",
    title: `remove ${node} from /etc/hosts on ${knownBy.map((one) => one.node.name).join(", ")}`,
    usually: "usually 2-5 s",
    do: async (host) => {
      const change = {
        what: `remove ${node} from /etc/hosts`,
        undo: "restore /etc/hosts from /var/lib/tailmox/backups on each node",
      };
      return host.change(change, async () => {
        const missed = knownBy.map((one) =>
          distributeNodeNames(one.host, one.node, nodes).then(
            () => [],
            (error: unknown) => [`${one.node.name} (${messageOf(error)})`],
          ),
        );
        const left = (await Promise.all(missed)).flat();
        return left.length === 0
          ? "updated"
          : { warning: `not updated on ${left.join(", ")}; run tailmox up there to update it` };
      });
    },
  };
}

/** The nodes whose block in /etc/hosts has this name. A file that cannot be read may have it. */
export async function whoKnows(node: string, remaining: readonly RemainingNode[]): Promise<RemainingNode[]> {
  const hasName = (text = "") => readBlock(text)?.some(({ name }) => sameName(name, node));
  const knows = await Promise.all(
    remaining.map(({ host }) => host.text("/etc/hosts").then(hasName, () => true)),
  );
  return remaining.filter((_, index) => knows[index]);
}
