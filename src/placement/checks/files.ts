/** The checks of settings that name files of the node: scripts, snippets, and raw options of QEMU and LXC. */

import { missingIdLines } from "../../cluster/replicas/id-maps.ts";
import { listed } from "../../format.ts";
import { unix } from "../../host/unix-text.ts";
import { isCloudInit, volumesOf } from "../../pve/guests/config.ts";
import { hostSettings } from "../../pve/guests/host-settings.ts";
import type { Snippet } from "../../pve/guests/snippets.ts";
import { snippetsOf } from "../../pve/guests/snippets.ts";
import { isAvailableOn, isShared } from "../../pve/guests/storage.ts";
import { isRecoveredByHa } from "../../pve/ha/rules.ts";
import { TEST_HOOKSCRIPTS } from "../../state/settings/keys.ts";
import { propertiesOn } from "../../storage/properties.ts";
import type { Check, Context } from "./context.ts";
import { whyNotPath } from "./devices.ts";
import { moveAdvice, whyStorageIsLost, whyStorageIsSilent } from "./storages.ts";
import { replicaNodes } from "./unreplicated.ts";

export const checkHookscript: Check = (context, key, volid) => {
  const { name } = context.node;
  const [missing] = missingSnippets(context, key);
  const kind = context.node.files.get(volid)?.kind;
  if (missing)
    context.omit(
      "script",
      key,
      whyStorageIsLost(context, missing.storage) ?? `${name} does not have its hookscript ${volid}`,
      provide(context, missing),
    );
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
  const missing = volumesOf(context).some(isCloudInit) ? missingSnippets(context, key) : [];
  const [first] = missing;
  if (!first) return;
  const volids = missing.map(({ volid }) => volid);
  context.adjust({
    kind: "script",
    key,
    value:
      value
        .split(",")
        .filter((part) => !volids.some((volid) => part.endsWith(`=${volid}`)))
        .join() || undefined,
    summary: { without: key },
    why:
      whyStorageIsLost(context, first.storage) ??
      `${context.node.name} does not have its cloud-init snippet ${volids.join(", ")}`,
    fix: provide(context, first),
  });
};

/** It also reports those that differ from the guest's own. */
function missingSnippets(context: Context, key: string): Snippet[] {
  const { node, options, cluster, guest } = context;
  const snippets = snippetsOf(context, cluster.storages).filter((snippet) => snippet.key === key);
  return snippets.filter(({ volid, storage }) => {
    if (whyStorageIsLost(context, storage) ?? whyStorageIsSilent(context, storage)) return true;
    // Proxmox activates the storage of a cloud-init snippet, but only looks up the path of a hookscript.
    if (key === "cicustom" && storage && !isAvailableOn(storage, node.name)) return true;
    const [own, there] = [options.home?.files.get(volid)?.digest, node.files.get(volid)?.digest];
    if (own && there && own !== there)
      context.unknowns.add(`${volid} on ${node.name} differs from the file on ${guest.home}`);
    return context.fileKind(volid) === "absent";
  });
}

function provide(context: Context, { volid, storage, path = volid }: Snippet): string {
  const { guest, node, cluster, isOrigin } = context;
  if (whyStorageIsLost(context, storage)) return moveAdvice(context, volid);
  if (storage && (isShared(storage) || !isAvailableOn(storage, node.name)))
    return `make the storage ${storage.id} available on ${node.name}, with the file ${path}`;
  if (isOrigin) return `restore ${path} on ${node.name}`;
  return replicaNodes(cluster, guest).includes(node.name)
    ? `tailmox replicate ${guest.id} ${node.name}`
    : `copy ${path} from ${guest.home} to ${node.name}`;
}

/** tailmox cannot interpret QEMU's own options, but it can see whether the files that they name exist. */
export const checkArgs: Check = (context, key, value) => {
  const { name } = context.node;
  // QEMU creates sockets and logs itself.
  const paths = value
    // These values are data, even if they look like a path, and the probes leave them out.
    .replace(unix(/\b(?:data|osk|password|secret|string|value)=[^\s,]*/g), "")
    .split(unix(/[\s,="']/))
    .filter((word) => /^\/(?!(?:var\/)?(?:run|tmp|log)\/|dev\/shm\/)/.test(word));
  const why = paths.map((path) => whyNotPath(context, path, !path.startsWith("/dev/"))).find(Boolean);
  if (why) context.omitHardware(key, `${why}, which its args name`, `provide it on ${name}`);
  else if (/vfio-pci|usb-host/.test(value) && !context.isOrigin)
    context.omitHardware(key, `its args pass through a device of ${context.origin}`);
  else if (!context.isOrigin) {
    // Most options mean the same on every node, but a CPU model may ask for features that this one lacks.
    const why = `tailmox cannot check whether its args work on ${name}`;
    if (unix(/-cpu\s+["']?(?!host\b|max\b)\w/).test(value)) context.unknowns.add(why);
    else if (context.isPlanned) context.remarks.add(why);
  }
};

/** LXC's hooks and included files. A hook may be a whole command line, of which only the program is checked. */
export const checkRawFile: Check = (context, key, value) => {
  const { name, hardware } = context.node;
  // LXC itself brings the hook for these cards, so the file is on every node (docs/dev/facts/proxmox.md#hooks-of-lxc).
  const lacksCard =
    hardware && !context.isOrigin && ![...hardware.pci.values()].some(({ id }) => id.startsWith(NVIDIA));
  const needsCard = (line: string) =>
    lacksCard === true && key.startsWith("lxc.hook.") && /nvidia/i.test(line);
  const whyNot = (line: string) =>
    needsCard(line)
      ? `${name} has no NVIDIA card for its ${key}`
      : line.startsWith("/") && whyNotPath(context, firstWord(line), true);
  const kindOf = (lines: readonly string[]) => (lines.every(needsCard) ? "device" : "script");
  const fix = value.split("\n").some(needsCard)
    ? `install such a card and its driver in ${name}`
    : `copy that file to ${name}`;
  omitLines(context, key, value, whyNot, kindOf, fix, (line) =>
    needsCard(line) ? "its NVIDIA card" : firstWord(line),
  );
};

const NVIDIA = "10de:";

/** Says what a failover does if code that no test has run fails on the node. Call this after the checks of the keys. */
export function checkHostCode(context: Context): void {
  const { guest, node, cluster, settings, adjustments } = context;
  if (context.isPlanned || context.isOrigin) return;
  const isTested = (key: string) => key === "hookscript" && cluster.settings.peek(TEST_HOOKSCRIPTS) === true;
  const isKept = (key: string) => !adjustments.has(key) || adjustments.get(key)?.value !== undefined;
  const untried = hostSettings({ tool: guest.tool, settings }).filter(
    ({ key, isCode }) => isCode && isKept(key) && !isTested(key),
  );
  for (const [isVital, some] of Map.groupBy(untried, (one) => one.isVital))
    context.remarks.add(
      `its ${listed(some.map(({ key }) => key))} may prevent the start on ${node.name}, and a failover then ` +
        (isVital ? "needs --accept-risk missing-data to do without" : "starts it without"),
    );
}

/** Any other profile has to be installed and loaded on the node. */
export const checkAppArmorProfile: Check = (context, _, profile) => {
  if (!context.isOrigin && !/^(?:unconfined|unchanged|generated|lxc-container-default[\w-]*)$/.test(profile))
    context.unknowns.add(
      `tailmox cannot check whether ${context.node.name} has the AppArmor profile ${profile}`,
    );
};

/** Each line is "SOURCE TARGET TYPE OPTIONS". LXC passes over an `optional` one whose source is missing. */
export const checkMountEntries: Check = (context, key, value) => {
  const unsure: string[] = [];
  const whyNot = (line: string) => {
    const [source = "", , , options = ""] = line.split(unix(/\s+/));
    if (!source.startsWith("/")) return undefined;
    const isOptional = options.split(",").includes("optional");
    const isSkipped =
      isOptional && source.startsWith("/dev/") && context.node.files.get(source)?.kind === "absent";
    if (!isSkipped) return whyNotPath(context, source);
    // Installation scripts add such lines for devices that the guest's own node does not have either.
    const atHome = context.options.home?.files.get(source)?.kind;
    if (atHome === undefined) unsure.push(source);
    else if (atHome !== "absent")
      context.remarks.add(`it starts without ${source}, which ${context.node.name} does not have`);
    return undefined;
  };
  const kindOf = (lines: readonly string[]) =>
    lines.every((line) => line.startsWith("/dev/")) ? "device" : "data";
  const fix =
    "replace the lxc.mount.entry line with a device (dev0), or with a mount point (mp0) that has shared=1";
  omitLines(context, key, value, whyNot, kindOf, fix);
  if (unsure.length > 0 && !context.isOrigin)
    context.remarks.add(
      `it starts without the optional ${unsure.join(", ")}, which ${context.node.name} does not have and which it may have used on ${context.origin}`,
    );
};

function firstWord(line: string): string {
  return line.split(unix(/\s/))[0] ?? "";
}

function omitLines(
  context: Context,
  key: string,
  value: string,
  whyNot: (line: string) => string | false | undefined,
  kindOf: (omitted: readonly string[]) => "script" | "device" | "data",
  fix: string,
  nameOf = firstWord,
): void {
  const lines = value.split("\n").map((line) => ({ line, why: whyNot(line) }));
  const omitted = lines.filter(({ why }) => why).map(({ line }) => line);
  if (omitted.length === 0) return;
  context.adjust({
    kind: kindOf(omitted),
    key,
    value: lines.flatMap(({ line, why }) => (why ? [] : line)).join("\n") || undefined,
    summary: { without: [...new Set(omitted.map(nameOf))].join(", ") },
    why: lines.flatMap(({ why }) => why || []).join(", and "),
    fix,
  });
}

/** A failover and its test add the ranges that root lacks. HA and a migration start the container as it is. */
export const checkIdMap: Check = (context, key) => {
  const { node, cluster, guest } = context;
  const allowed = context.hardware()?.subIds;
  const startsAsItIs =
    context.isPlanned ||
    (isRecoveredByHa(cluster.ha, guest.id) && propertiesOn(guest.pools).canHaStartReplica);
  for (const [path, lines] of allowed ? missingIdLines(context.settings, allowed) : []) {
    if (startsAsItIs)
      context.block({
        key,
        why: `${path} on ${node.name} does not allow its ID mapping`,
        fix: `on ${node.name}: ${lines.map((line) => `echo ${line} >> ${path}`).join("; ")}`,
      });
    else context.remarks.add(`for its ID mapping, tailmox adds ${listed(lines)} to ${path} on ${node.name}`);
  }
};
