import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { editPveFile, must } from "../../pve/files/config-files.ts";
import { listOf, parseSections, setting } from "../../pve/files/section-file.ts";
import { storageOfSecret } from "../import/storages.ts";
import { parseUserConfig, rightOf, withoutGone } from "../import/user-config.ts";
import type { Parting } from "./references.ts";

const USERS = { path: "/etc/pve/user.cfg", lock: "file-user_cfg" } as const;

/**
 * Takes away what belongs to a node's guests and storages by their numbers and names alone, as Proxmox does when it
 * deletes them: rights, places in pools, firewall rules, passwords. The next of that number would have them. A guest that
 * lives on elsewhere keeps its own. No step where there is nothing. Before the storages go, which tell what is the node's.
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
    const folders = ["firewall", "priv/storage", "priv/ceph"];
    const [users = "", ...names] = await Promise.all([
      host.text(USERS.path),
      ...folders.map(async (folder) =>
        (await host.list(`/etc/pve/${folder}`)).map((name) => `${folder}/${name}`),
      ),
    ]);
    const files = names.flat().filter((path) => {
      const [, guest] = /^firewall\/(\d+)\.fw$/.exec(path) ?? [];
      const storage = storageOfSecret(path, known);
      return guest === undefined ? storage !== undefined && storages.includes(storage) : gone.has(guest);
    });
    return { files, words: [...namedIn(users, without), ...(files.length > 0 ? [files.join(", ")] : [])] };
  };
  const { words } = await find(reader);
  if (words.length === 0) return [];
  return [
    {
      name: "permissions",
      title: `remove settings that a new guest or storage with the same ID would inherit: ${words.join("; ")}`,
      usually: "usually 1 s",
      check: async (host) => (await find(host)).words.length === 0,
      do: async (host) => {
        const change = {
          what: `remove the permissions on ${node} and its guests`,
          undo: "restore the files from the backup of /etc/pve",
        };
        await host.change(change, async (writer) => {
          await editPveFile(writer, USERS, without);
          const { files } = await find(writer);
          for (const path of files) await must(writer, ["rm", "-f", "--", `/etc/pve/${path}`]);
        });
        return "removed";
      },
    },
  ];
}

/** Which lines change: "places in pools shop", "rights on /vms/100, /vms/101". */
function namedIn(text: string, without: (text: string) => string): string[] {
  const kept = new Set(without(text).split("\n"));
  const changed = parseUserConfig(text).filter(({ line }) => !kept.has(line));
  const pools = changed.flatMap(({ kind, name }) => (kind === "pool" ? [name] : []));
  const places = changed.flatMap((entry) => (entry.kind === "acl" ? [rightOf(entry).path] : []));
  const some = (what: string, names: readonly string[]) =>
    names.length === 0 ? [] : [`${what} ${[...new Set(names)].join(", ")}`];
  return [...some("membership in pools", pools), ...some("permissions on", places)];
}
