/** The small files without which Proxmox does not start a guest: its hookscript and its custom cloud-init data. */

import { dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import type { Section } from "../files/section-file.ts";
import type { GuestConfig } from "./config.ts";
import { storageOf } from "./storage.ts";
import { folderOf } from "./storage-location.ts";

export interface Snippet {
  readonly key: "hookscript" | "cicustom";
  /** Such as "local:snippets/hook.sh". */
  readonly volid: string;
  readonly storage: Section | undefined;
  /** It is the same on all nodes, and undefined if the storage does not exist or has no directory. */
  readonly path: string | undefined;
}

/** Proxmox reads no larger cloud-init snippet, and a larger hookscript should not travel over a slow link unasked. */
export const MAX_SNIPPET_BYTES = 2 ** 20;

export function snippetsOf(
  { settings }: Pick<GuestConfig, "settings">,
  storages: readonly Section[],
): Snippet[] {
  return (["hookscript", "cicustom"] as const).flatMap((key) => {
    const value = settings.get(key) ?? "";
    const volids = key === "hookscript" ? [value] : value.split(",").map((part) => part.replace(/^\w+=/, ""));
    return volids.filter(Boolean).map((volid) => {
      const storage = storageOf(storages, volid);
      const name = /^[\w.-]+:snippets\/(?!\.\.?$)([^/\p{C}]+)$/u.exec(volid)?.[1];
      const folder = storage && folderOf(storage, "snippets");
      return { key, volid, storage, path: name && folder && `${folder}/${name}` };
    });
  });
}

/** What a node has at a snippet's path. "other" is a directory, a broken link, or a file that is too large. */
type SnippetFile =
  | { readonly kind: "missing" | "other" }
  | { readonly kind: "file"; readonly text: string; readonly mode: number };

/** Throws E_COMMAND_FAILED if that cannot be determined. */
export async function readSnippet(node: Reader, path: string): Promise<SnippetFile> {
  const argv = ["stat", "--dereference", "--format=%f %s", "--", path] as const;
  const { exitCode, stdout, stderr } = await node.run(argv, { timeoutMs: 30_000 });
  const [, rawMode = "", bytes = ""] = unix(/^([0-9a-f]+) (\d+)$/m).exec(stdout) ?? [];
  if (exitCode !== 0 || rawMode === "") {
    if (!stderr.includes("No such file or directory")) {
      throw new UserError("E_COMMAND_FAILED", `${path} could not be read on ${node.name}`, {
        likely: lastLines(stderr) || "the node did not answer",
        fix: `on ${node.name}, run: ls -l ${dirname(path)}`,
      });
    }
    const isBrokenLink = (await node.list(dirname(path))).some((name) => path.endsWith(`/${name}`));
    return { kind: isBrokenLink ? "other" : "missing" };
  }
  const mode = Number.parseInt(rawMode, 16);
  const isRegular = (mode & 0o170000) === 0o100000;
  const text = isRegular && Number(bytes) <= MAX_SNIPPET_BYTES ? await node.text(path) : undefined;
  return text === undefined ? { kind: "other" } : { kind: "file", text, mode: mode & 0o777 };
}
