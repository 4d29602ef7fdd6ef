import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { storageOfSecret } from "../../pve/files/pve-files.ts";
import { listOf, parseSections, setting } from "../../pve/files/section-file.ts";
import { parseUserConfig, rightOf, withoutGone } from "../../pve/files/user-config.ts";
import { removePveFiles, updatePveFile } from "../../pve/files/write.ts";
import type { Parting } from "../shared-steps.ts";

const USERS = "/etc/pve/user.cfg";

/**
 * Removes the permissions, pool memberships, firewall rules and passwords of the guests and storages that go with a
 * node, as Proxmox does when it deletes them. The next guest or storage with the same ID would inherit them. It
 * returns no step if there is nothing to remove. The step must run before the storages are deleted, because their
 * entries show which ones were the node's.
 */
export async function forgetRights(reader: Reader, { node, gone }: Parting): Promise<Step[]> {
  const all = parseSections((await reader.text("/etc/pve/storage.cfg")) ?? "");
  const known = all.map(({ id }) => id);
  const storages = all.flatMap((storage) => {
    const nodes = listOf(setting(storage, "nodes"));
    return nodes.length > 0 && nodes.every((name) => name === node) ? [storage.id] : [];
  });
  const without = (text: string) =>
    withoutGone(text, {
      guest: (id) => gone.has(id),
      node: (name) => name === node,
      storage: (id) => storages.includes(id),
    });
  const find = async (host: Reader) => {
    const directories = ["firewall", "priv/storage", "priv/ceph"];
    const [users = "", ...names] = await Promise.all([
      host.text(USERS),
      ...directories.map(async (directory) =>
        (await host.list(`/etc/pve/${directory}`)).map((name) => `${directory}/${name}`),
      ),
    ]);
    const files = names.flat().filter((path) => {
      const [, guest] = /^firewall\/(\d+)\.fw$/.exec(path) ?? [];
      const storage = storageOfSecret(path, known);
      return guest === undefined ? storage !== undefined && storages.includes(storage) : gone.has(guest);
    });
    return { files, settings: [...namedIn(users, without), ...(files.length > 0 ? [files.join(", ")] : [])] };
  };
  const { settings } = await find(reader);
  if (settings.length === 0) return [];
  return [
    {
      name: "permissions",
      title: `remove settings that a new guest or storage with the same ID would inherit: ${settings.join("; ")}`,
      usually: "usually 1 s",
      check: async (host) => (await find(host)).settings.length === 0,
      do: async (host) => {
        const change = {
          what: `remove the permissions on ${node} and its guests`,
          undo: "restore the files from the backup of /etc/pve",
        };
        await host.change(change, async (writer) => {
          await updatePveFile(writer, USERS, (text) => text && without(text));
          const { files } = await find(writer);
          // These files are deleted without being read, because they contain secrets.
          for (const path of files) await removePveFiles(writer, [`/etc/pve/${path}`]);
        });
        return "removed";
      },
    },
  ];
}

/** Describes the lines that change, such as "permissions on /vms/100, /vms/101". */
function namedIn(text: string, without: (text: string) => string): string[] {
  const kept = new Set(without(text).split("\n"));
  const changed = parseUserConfig(text).filter(({ line }) => !kept.has(line));
  const pools = changed.flatMap(({ kind, name }) => (kind === "pool" ? [name] : []));
  const paths = changed.flatMap((entry) => (entry.kind === "acl" ? [rightOf(entry).path] : []));
  const some = (what: string, names: readonly string[]) =>
    names.length === 0 ? [] : [`${what} ${[...new Set(names)].join(", ")}`];
  return [...some("membership in pools", pools), ...some("permissions on", paths)];
}
