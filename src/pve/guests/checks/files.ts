/** The checks of settings that name files of the node: scripts, snippets, and raw options of QEMU and LXC. */

import { propertiesOf, withProperty } from "../config.ts";
import type { Check, Context } from "./context.ts";
import { whyNotPath } from "./devices.ts";

export const checkHookscript: Check = (context, key, volid) => {
  const { name } = context.node;
  const kind = snippetKind(context, volid);
  if (kind === "absent")
    context.omit("script", key, `${name} does not have its hookscript ${volid}`, copySnippets(context));
  else if (kind !== undefined && kind !== "executable")
    context.omit(
      "script",
      key,
      `its hookscript ${volid} is not executable on ${name}`,
      `on ${name}: chmod +x "$(pvesm path ${volid})"`,
    );
};

/** Proxmox reads the snippets only if the VM has a cloud-init drive. */
export const checkCloudInitSnippets: Check = (context, key, value) => {
  if (![...context.settings.values()].some((one) => /[:/]vm-\d+-cloudinit/.test(one))) return;
  const missing = [...propertiesOf(value)].filter(([, volid]) => snippetKind(context, volid) === "absent");
  if (missing.length === 0) return;
  context.adjust({
    kind: "script",
    key,
    value: missing.reduce((rest, [part]) => withProperty(rest, part, undefined), value) || undefined,
    summary: `without ${key}`,
    why: `${context.node.name} does not have its cloud-init snippet ${missing.map(([, volid]) => volid).join(", ")}`,
    fix: copySnippets(context),
  });
};

function snippetKind(context: Context, volid: string): string | undefined {
  const { node, options } = context;
  const [own, there] = [options.home?.files.get(volid)?.digest, node.files.get(volid)?.digest];
  if (own && there && own !== there)
    context.unknowns.add(`${volid} on ${node.name} differs from the file on ${context.guest.home}`);
  return context.fileKind(volid);
}

function copySnippets({ guest, node }: Context): string {
  return `tailmox replicate ${guest.id} ${node.name}`;
}

/** tailmox cannot interpret QEMU's own options, but it can see whether the files that they name exist. */
export const checkArgs: Check = (context, key, value) => {
  const { name } = context.node;
  // QEMU creates sockets and logs itself.
  const paths = value
    .split(/[\s,="']/)
    .filter((word) => /^\/(?!(?:var\/)?(?:run|tmp|log)\/|dev\/shm\/)/.test(word));
  const why = paths.map((path) => whyNotPath(context, path, !path.startsWith("/dev/"))).find(Boolean);
  if (why) context.omitHardware(key, `${why}, which its args name`, `provide it on ${name}`);
  else if (/vfio-pci|usb-host/.test(value) && !context.isOrigin)
    context.omitHardware(key, `its args pass through a device of ${context.origin}`);
  else if (!context.isOrigin) context.unknowns.add(`tailmox cannot check whether its args work on ${name}`);
};

/** LXC's hooks and included files. A hook may be a whole command line, of which only the program is checked. */
export const checkRawFile: Check = (context, key, value) => {
  const whyNot = (line: string) =>
    line.startsWith("/") && whyNotPath(context, line.split(/\s/)[0] ?? "", true);
  omitLines(context, key, value, whyNot, () => "script", `copy that file to ${context.node.name}`);
};

/** Each line is "SOURCE TARGET TYPE OPTIONS". LXC passes over an `optional` one whose source is missing. */
export const checkMountEntries: Check = (context, key, value) => {
  const whyNot = (line: string) => {
    const [source = "", , , options = ""] = line.split(/\s+/);
    if (!source.startsWith("/")) return undefined;
    const isOptional = options.split(",").includes("optional");
    const isSkipped =
      isOptional && source.startsWith("/dev/") && context.node.files.get(source)?.kind === "absent";
    if (!isSkipped) return whyNotPath(context, source);
    context.remarks.add(`it starts without ${source}, which ${context.node.name} does not have`);
    return undefined;
  };
  const kindOf = (lines: readonly string[]) =>
    lines.every((line) => line.startsWith("/dev/")) ? "device" : "data";
  const fix =
    "replace the lxc.mount.entry line with a device (dev0), or with a mount point (mp0) that has shared=1";
  omitLines(context, key, value, whyNot, kindOf, fix);
};

function omitLines(
  context: Context,
  key: string,
  value: string,
  whyNot: (line: string) => string | false | undefined,
  kindOf: (omitted: readonly string[]) => "script" | "device" | "data",
  fix: string,
): void {
  const lines = value.split("\n").map((line) => ({ line, why: whyNot(line) }));
  const omitted = lines.filter(({ why }) => why).map(({ line }) => line);
  if (omitted.length === 0) return;
  context.adjust({
    kind: kindOf(omitted),
    key,
    value: lines.flatMap(({ line, why }) => (why ? [] : line)).join("\n") || undefined,
    summary: `without ${omitted.map((line) => line.split(/\s/)[0]).join(", ")}`,
    why: lines.flatMap(({ why }) => why || []).join(", and "),
    fix,
  });
}

/** Each line is "u|g FIRST-INSIDE FIRST-ON-NODE COUNT". Root needs the node's permission for each range. */
export const checkIdMap: Check = (context, key, value) => {
  const { name } = context.node;
  const allowed = context.hardware()?.subIds;
  for (const line of allowed ? value.split("\n") : []) {
    const [kind, , first = "", count = ""] = line.split(/\s+/);
    const ranges =
      allowed?.filter((range) => range.kind === kind).toSorted((a, b) => a.first - b.first) ?? [];
    const end = ranges.reduce(
      (at, range) => (range.first <= at ? Math.max(at, range.first + range.count) : at),
      Number(first),
    );
    if (end < Number(first) + Number(count))
      context.block({
        key,
        why: `/etc/sub${kind}id on ${name} does not allow its ID mapping "${line}"`,
        fix: `on ${name}: echo root:${first}:${count} >> /etc/sub${kind}id`,
      });
  }
};
