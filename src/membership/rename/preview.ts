import { renameInHosts } from "../../cluster/hosts-file.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { READ_PVE } from "../../host/programs.ts";
import { unix } from "../../host/unix-text.ts";
import { PVE_REFERENCES, type Rename } from "../../pve/node-references.ts";

/**
 * Shows a host as it will be after a rename, so that a join can be checked and planned before anything is changed. Such
 * a plan is only shown. The one that is applied is made from the renamed host.
 */
export function asRenamed(host: Host, rename: Rename): Host {
  const { from, to } = rename;
  const swap = (text: string, one: string, other: string) =>
    text.replace(/(?<=\bnodes\/)[\w-]+/g, (name) => (name === one ? other : name));
  const present = (path: string) => swap(path, to, from);
  const edited = (path: string, text: string) => {
    if (path === "/etc/hosts") return renameInHosts(text, rename);
    if (/^\/etc\/pve\/\.(?:vmlist|members)$/.test(path)) return text.replaceAll(`"${from}"`, `"${to}"`);
    return PVE_REFERENCES.get(path)?.(text, rename) ?? text;
  };
  const editedDump = (dump: string) =>
    dump.replace(unix(/^([0-9a-f]+) (.+)$/gm), (_, hex: string, path: string) => {
      const text = edited(`/etc/pve/${path}`, Buffer.from(hex, "hex").toString("latin1"));
      return `${Buffer.from(text, "latin1").toString("hex")} ${path}`;
    });
  return {
    ...host,
    name: host.name === from ? to : host.name,
    list: (path) => host.list(present(path)),
    async text(path) {
      const text = await host.text(present(path));
      return text && edited(path, text);
    },
    async run(argv, options) {
      const [program, ...args] = argv;
      const result = await host.run([program, ...args.map(present)], options);
      if (argv.join(" ") === "uname -n") return { ...result, stdout: `${to}\n` };
      const isDump = READ_PVE.every((word, index) => argv[index] === word);
      return { ...result, stdout: swap(isDump ? editedDump(result.stdout) : result.stdout, from, to) };
    },
  };
}

/** A command that fails during the preview has run under the present name, so the advice must use that name too. */
export function underPresentName(error: unknown, rename: Rename | undefined): unknown {
  if (!rename || !(error instanceof UserError)) return error;
  if (error.code !== "E_COMMAND_FAILED" && error.code !== "E_COMMAND_TIMEOUT") return error;
  const { from, to } = rename;
  // The present name is often that of the other host as well.
  const reword = (sentence: string) =>
    sentence
      .replace(/(?<=\bnodes\/)[\w-]+/g, (name) => (name === to ? from : name))
      .replace(/(?<=\bon )[\w-]+/g, (name) => (name === to ? "this host" : name));
  const { code, message, likely, fix } = error;
  return new UserError(code, reword(message), { likely, fix: reword(fix), cause: error });
}
