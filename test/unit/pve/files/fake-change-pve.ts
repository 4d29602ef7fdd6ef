import { textOf } from "../../../../src/host/bytes.ts";
import script from "../../../../src/pve/files/change-pve.pl" with { type: "text" };

/**
 * What change-pve.pl does, for fake hosts whose files are a map from absolute paths to texts. Returns undefined for any
 * other command. `paths` are the files that it was asked to change.
 */
export function fakeChangePve(
  argv: readonly string[],
  input: string | undefined,
  files: Pick<Map<string, string>, "get" | "set" | "delete">,
): { readonly exitCode: number; readonly stdout: string; readonly paths: string[] } | undefined {
  if (argv[2] !== script) return undefined;
  const text = (hex = "-") => (hex === "-" ? undefined : textOf(Buffer.from(hex.slice(1), "hex")));
  const paths: string[] = [];
  let stdout = "";
  for (const line of (input ?? "").split("\n").slice(1).filter(Boolean)) {
    const [name = "", , was, is] = line.split(" ");
    const [path, next] = [`/etc/pve/${decodeURIComponent(name)}`, text(is)];
    paths.push(path);
    if (files.get(path) === next) continue;
    if (files.get(path) !== text(was)) stdout += `${name}: CHANGED\n`;
    else if (next === undefined) files.delete(path);
    else for (const one of name === "corosync.conf" ? [path, LOCAL_CONF] : [path]) files.set(one, next);
  }
  return { exitCode: stdout === "" ? 0 : 1, stdout, paths };
}

const LOCAL_CONF = "/etc/corosync/corosync.conf";
